//! A mock of Azure Blob Storage for what Azurite lacks: versions, soft delete, hierarchical namespaces and `startFrom`.

use std::sync::Mutex;

use super::bucket::{Bucket, PAGE_KEYS};
use super::server::{Received, Reply};
use super::{Fault, State, lock, with_version};

const PREVIOUS_VERSION: &str = "<VersionId>1</VersionId>";
const SOFT_DELETED: &str = "<Deleted>true</Deleted>";
/// Azure may return short pages. These make every test follow the markers of a listing with copies.
const SHORT_PAGE: usize = 2;

/// A current blob, or a retained copy of one.
#[derive(Clone)]
pub(super) struct Blob {
    key: String,
    hash: String,
    /// The elements that mark it as a copy.
    marks: &'static str,
}

impl Blob {
    fn new(key: &str, hash: &str, marks: &'static str) -> Self {
        Self {
            key: key.to_owned(),
            hash: hash.to_owned(),
            marks,
        }
    }
}

pub(super) fn answer(
    state: &Mutex<State>,
    bucket: &Bucket,
    method: &str,
    key: &str,
    request: &Received,
    fault: Option<Fault>,
) -> Reply {
    if matches!(method, "LIST" | "VERSIONS") {
        return list(state, bucket, key, request, fault);
    }
    let old_hash = bucket.version(key);
    let retain = |marks: &'static str| {
        let mut state = lock(state);
        state.versioned_keys.remove(key);
        if state.versions.is_some()
            && let Some(hash) = &old_hash
        {
            state.copies.push(Blob::new(key, hash, marks));
        }
    };
    let reply = match method {
        "GET" | "HEAD" => bucket.get(key),
        "PUT" => {
            let is_conditional = request.header("if-none-match").is_some();
            if !is_conditional {
                retain(PREVIOUS_VERSION);
            }
            bucket.put(key, &request.body, is_conditional)
        }
        "DELETE" if old_hash.is_none() => Reply::new(404, ""),
        "DELETE" => {
            retain(SOFT_DELETED);
            bucket.delete(key)
        }
        _ => Reply::error(501, "NotImplemented"),
    };
    match reply.status {
        404 => Reply::error(404, "BlobNotFound"),
        412 => Reply::error(409, "BlobAlreadyExists"),
        _ => with_version(state, bucket, key, reply),
    }
}

/// Includes a copy of each file that a test has removed from the directory.
fn copies(state: &State, bucket: &Bucket) -> Vec<Blob> {
    let mut copies = state.copies.clone();
    for (key, id) in &state.versioned_keys {
        let is_kept = state.versions.as_ref().is_some_and(|it| it.contains(id));
        if is_kept && bucket.size(key).is_none() {
            copies.push(Blob::new(key, id, SOFT_DELETED));
        }
    }
    copies
}

fn list(
    state: &Mutex<State>,
    bucket: &Bucket,
    prefix: &str,
    request: &Received,
    fault: Option<Fault>,
) -> Reply {
    let keys = bucket.keys(prefix.trim_end_matches(|c: char| c != '/'));
    let mut blobs: Vec<Blob> = keys.iter().map(|key| Blob::new(key, "", "")).collect();
    let mut page_size = PAGE_KEYS;
    if request.parameter("include") == Some("deleted,snapshots,versions") {
        let mut state = lock(state);
        state.version_requests += usize::from(prefix.ends_with(".segment"));
        blobs.extend(copies(&state, bucket));
        page_size = SHORT_PAGE;
    }
    let resource_type = match fault {
        Some(Fault::HierarchicalNamespace) => "<ResourceType>file</ResourceType>",
        _ => "",
    };
    // Each entry is paired with its marker, which also orders the entries.
    let mut entries: Vec<(String, String)> = Vec::new();
    for Blob { key, hash, marks } in blobs {
        let Some(rest) = key.strip_prefix(prefix) else {
            continue;
        };
        if let Some((folder, _)) = request.parameter("delimiter").and(rest.split_once('/')) {
            let name = format!("{prefix}{folder}/");
            let xml = format!("<BlobPrefix><Name>{name}</Name></BlobPrefix>");
            entries.push((name, xml));
        } else if let Some(size) = bucket.size(&key).or((!marks.is_empty()).then_some(0)) {
            let xml = format!(
                "<Blob><Name>{key}</Name>{marks}<Properties><Content-Length>{size}</Content-Length>\
                 <Last-Modified>Wed, 01 Jan 2020 00:00:00 GMT</Last-Modified><Content-MD5>{hash}</Content-MD5>\
                 <Content-Type>application/octet-stream</Content-Type>{resource_type}</Properties></Blob>"
            );
            entries.push((format!("{key}!{hash}"), xml));
        }
    }
    let start = request
        .parameter("marker")
        .or(request.parameter("startFrom"));
    entries.retain(|(marker, _)| Some(marker.as_str()) >= start);
    entries.sort();
    entries.dedup_by(|a, b| a.0 == b.0);
    let next = entries.get(page_size).map_or("", |it| it.0.as_str());
    let page: String = entries
        .iter()
        .take(page_size)
        .map(|it| it.1.as_str())
        .collect();
    let xml = format!(
        "\u{feff}<?xml version=\"1.0\" encoding=\"utf-8\"?>\
         <EnumerationResults><Blobs>{page}</Blobs><NextMarker>{next}</NextMarker></EnumerationResults>"
    );
    Reply::new(200, xml)
}
