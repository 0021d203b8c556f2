//! Gives the modules of tests their `imports`, and keeps their line numbers.

use std::net::SocketAddr;

use serde_json::{Value, json};

use crate::backup::Ran;

/// Imports whatever a module's views and publications use, in any form, and each event in its first three versions.
const USED_PARTS: &str = "(module) => {
    const forms = [{schema: {}}], versions = [1, 2, 3].map((version) => ({version, schema: {}}));
    const part = (kind, subject, more) => ({module: OWNER, kind, subject, forms, ...more});
    const handled = ([type, handlers], withState) => [
        ...Object.keys(handlers).map((member) => part('event', type, {member, forms: versions})),
        ...(withState ? [part('state', type)] : []),
    ];
    return Object.values({...module.views, ...module.publications}).flatMap((it) =>
        it.from ? [part('state', it.from)] : Object.entries(it.on).flatMap((on) => handled(on, it.withState)));
}";

/// `imports` is a function from the module's definition to further imports.
fn extended(source: &str, imports: &str) -> String {
    let name = format!("importer{}", source.len());
    let source = source.replacen("export default", &format!("const {name} ="), 1);
    format!(
        "{source}\n;{name}.imports = [...{name}.imports ?? [], ...({imports})({name})];\nexport default {name};\n"
    )
}

/// The items of a contract that have one of these `names` as their command or event, their subject, or their kind.
pub fn parts(contract: &Value, names: &[&str]) -> Vec<Value> {
    let mut items = contract["exports"].as_array().expect("a contract").clone();
    items.retain(|item| {
        let mut own = ["member", "subject", "kind"]
            .into_iter()
            .filter_map(|key| item[key].as_str());
        own.any(|it| names.contains(&it))
    });
    items
}

/// Adds these items of a contract to a module's imports.
pub fn importing(source: &str, items: &[Value]) -> String {
    extended(source, &format!("() => {}", json!(items)))
}

/// Lets the views and publications of a module read the types of the module `owner`, however their schemas change.
pub fn reading(source: &str, owner: &str) -> String {
    extended(source, &USED_PARTS.replace("OWNER", &format!("'{owner}'")))
}

/// Lets a module send every command to the sample `account`, and see its state. It needs no node.
pub fn with_account(source: &str) -> String {
    let pinned = include_str!("../../../docs/schemas/account.json");
    let pinned: Value = serde_json::from_str(pinned).expect("JSON");
    let item = |kind: &str, member: &str, schema: &Value| json!({"module": "rust", "kind": kind, "subject": "account", "member": member, "forms": [{"schema": schema}]});
    let mut items = vec![item("state", "", &json!({}))];
    for (name, command) in pinned["commands"].as_object().expect("commands") {
        items.push(item("command", name, &command["schema"]));
    }
    importing(source, &items)
}

/// Replaces the line that imports the contract of the node's program with what `phalanx modules contract` prints.
pub fn with_rust_contract(source: &str, node: SocketAddr) -> String {
    const LINE: &str = r#"import { rust } from "./rust.contract.js";"#;
    assert!(source.contains(LINE), "{source}");
    let printed = Ran::asking(node, &["modules", "contract", "rust"]).ok();
    let (_, rest) = printed.split_once("const contract =").expect("a contract");
    let (object, _) = rest.rsplit_once("as const").expect("a contract");
    let object: Value = serde_json::from_str(object).expect("JSON");
    source.replace(LINE, &format!("const rust = {object};"))
}

/// One module with the groups of two, which have none in common.
pub fn merged(first: &str, second: &str) -> String {
    let [first, second] = [first, second].map(|it| it.replacen("export default", "return", 1));
    format!(
        "const parts = [(() => {{ {first}\n}})(), (() => {{ {second}\n}})()];\nexport default Object.assign(...parts);\n"
    )
}
