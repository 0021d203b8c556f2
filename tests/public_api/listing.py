"""Turns rustdoc's JSON into a listing: for each public item, the facts that other crates can rely on.

A listing does not depend on where an item is defined or on what its parameters are called.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from typing import Any

FORMAT_VERSION = 57  # Of Rust 1.95.

Json = Any
Listing = dict[str, set[str]]
Ref = tuple[str, int]  # A crate, and the id of an item in its JSON.
Export = tuple[str, Ref, bool]  # A name in a module, its item, and whether the declaration is #[doc(hidden)].

# Rarely used auto traits that depend on private fields, and compiler-internal marker traits.
IGNORED_TRAITS = {"Freeze", "RefUnwindSafe", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin", "UnwindSafe"}
# Standard library modules whose items are listed without the module name.
PLAIN_MODULES = {"boxed", "clone", "cmp", "convert", "default", "marker", "ops", "option", "result", "string", "vec"}
# Stands for a private type. An impl that mentions one is of no use to other crates.
PRIVATE = "<private>"


def tagged(value: Json) -> tuple[str, Json]:
    """The name and content of an enum's variant."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def angled(parts: list[str]) -> str:
    return f"<{', '.join(parts)}>" if parts else ""


def is_hidden(item: Json) -> bool:
    return item is not None and {"other": "#[doc(hidden)]"} in item["attrs"]


def subjects(impl: Json) -> Iterator[int]:
    """The items under which rustdoc lists a trait's impl: the trait, its arguments and the implementing type."""
    trait = impl["trait"]
    yield trait["id"]
    arguments = trait["args"]["angle_bracketed"]["args"] if trait["args"] else []
    for type in [impl["for"], *(argument["type"] for argument in arguments if "type" in argument)]:
        if "borrowed_ref" in type:
            type = type["borrowed_ref"]["type"]
        if "resolved_path" in type:
            yield type["resolved_path"]["id"]


class Api:
    """The public items of some crates, which may re-export each other's.

    `layers` are further crates that count as private modules of the last one.
    """

    def __init__(self, documents: list[Json], layers: Sequence[Json] = ()) -> None:
        self.crates = {doc["index"][str(doc["root"])]["name"]: doc for doc in [*documents, *layers]}
        roots = list(self.crates)[: len(documents)]
        self.owners = {crate: crate if crate in roots else roots[-1] for crate in self.crates}
        self.definitions = {
            (entry["kind"], *entry["path"]): (crate, int(id))
            for crate, doc in self.crates.items()
            for id, entry in doc["paths"].items()
            if entry["crate_id"] == 0
        }
        self.paths: dict[Ref, set[str]] = defaultdict(set)
        # The paths without #[doc(hidden)] on any module, re-export or item along them.
        self.documented: set[str] = set()
        for crate in roots:
            self.visit(crate, (crate, self.crates[crate]["root"]), (), hidden=False)
        # A crate's JSON lacks the impls that higher crates define for its items.
        self.upper_impls: dict[Ref, list[Ref]] = defaultdict(list)
        for crate in self.crates:
            self.index_impls(crate)

    def index_impls(self, crate: str) -> None:
        for item in self.crates[crate]["index"].values():
            impl = item["inner"].get("impl")
            if not impl or not impl["trait"] or item["crate_id"] != 0:
                continue
            for id in subjects(impl):
                subject = self.resolve((crate, id))
                if subject[0] != crate and self.owners[subject[0]] == self.owners[crate]:
                    self.upper_impls[subject].append((crate, item["id"]))

    def item(self, ref: Ref) -> Json:
        """None for an item of a dependency."""
        item = self.crates[ref[0]]["index"].get(str(ref[1]))
        return item if item and item["crate_id"] == 0 else None

    def summary(self, ref: Ref) -> Json:
        return self.crates[ref[0]]["paths"].get(str(ref[1]))

    def resolve(self, ref: Ref) -> Ref:
        """The same item in the JSON of the crate that defines it, if that is one of ours."""
        summary = self.summary(ref)
        return self.definitions.get((summary["kind"], *summary["path"]), ref) if summary else ref

    def exports(self, module: Ref, seen: tuple[Ref, ...] = ()) -> Iterator[Export]:
        kind, inner = tagged(self.item(module)["inner"])
        named: list[Export] = []
        globbed: list[Export] = []
        for id in inner["variants" if kind == "enum" else "items"]:
            item = self.item((module[0], id))
            use, hidden = item["inner"].get("use"), is_hidden(item)
            if use is None:
                named.append((item["name"], (module[0], id), hidden))
                continue
            target = self.resolve((module[0], use["id"]))
            if not use["is_glob"]:
                named.append((use["name"], target, hidden))
            elif self.item(target) is None:
                named.append(("*", target, hidden))
            elif target not in seen:
                for name, ref, hidden_there in self.exports(target, (*seen, module)):
                    globbed.append((name, ref, hidden or hidden_there))
        yield from named
        names = {name for name, _, _ in named}
        yield from (export for export in globbed if export[0] not in names)

    def visit(self, path: str, ref: Ref, parents: tuple[Ref, ...], hidden: bool) -> None:
        self.paths[ref].add(path)
        item = self.item(ref)
        hidden |= is_hidden(item)
        if not hidden:
            self.documented.add(path)
        if item and "module" in item["inner"] and ref not in parents:
            for name, child, hidden_here in self.exports(ref):
                self.visit(f"{path}::{name}", child, (*parents, ref), hidden or hidden_here)

    def listing(self, known: Collection[str] = ()) -> Listing:
        """Lists all items, preferring their paths in `known`, so that two listings can be compared."""
        return Writer(self, known).listing()

    def offered(self, released: Listing) -> Listing:
        """The listing to record for a release: all documented items, plus hidden ones already in `released`."""
        listing = DocumentedWriter(self, released).listing()
        for name, facts in self.listing(released).items():
            if name in released:
                listing[name] |= facts & released[name]
        return listing


class Writer:
    """Writes the facts of one item after another, in a syntax close to Rust's."""

    def __init__(self, api: Api, known: Collection[str]) -> None:
        self.api = api
        self.known = known
        self.crate = ""
        self.self_type = "Self"
        # Types that appear in signatures but have no public path are appended later.
        self.queue = list(api.paths)

    def listing(self) -> Listing:
        listing: Listing = defaultdict(set)
        for ref in self.queue:
            self.crate, self.self_type = ref[0], "Self"
            item = self.api.item(ref)
            paths = self.paths(ref)
            if self.omits(item):
                continue
            if item is None:
                for path in paths:
                    listing[path].add(f"use {self.name(ref)}")
                continue
            name = self.name(ref)
            facts = {fact for fact in self.facts(item) if PRIVATE not in fact}
            facts |= {f"also {path}" for path in paths - {name}}
            listing[name] |= facts
            # Two items of a release may have become one.
            for path in paths:
                if path != name and path in self.known:
                    listing[path] |= facts
        return listing

    def paths(self, ref: Ref) -> set[str]:
        return self.api.paths.get(ref, set())

    def omits(self, item: Json) -> bool:
        return False

    def name(self, ref: Ref) -> str:
        item = self.api.item(ref)
        if item is None:
            summary = self.api.summary(ref)
            if summary is None or summary["path"][0] in self.api.crates:
                return PRIVATE
            path: list[str] = summary["path"]
            # The standard library moves items between its crates and inner modules.
            if path[0] in ("std", "core", "alloc") and len(path) > 2:
                return path[-1] if path[1] in PLAIN_MODULES else f"{path[1]}::{path[-1]}"
            return "::".join(path)
        if ref not in self.queue:
            self.queue.append(ref)
        if ref in self.api.paths:
            return min(self.api.paths[ref], key=self.rank)
        return f"{self.api.owners[ref[0]]}::_::{item['name']}"

    def rank(self, path: str) -> tuple[int, int, str]:
        standing = 0 if path in self.known else 1 if path in self.api.documented else 2
        return standing, path.count(":"), path

    def items(self, ids: list[int | None]) -> list[Json]:
        """Looks up the ids, skipping private items."""
        return [item for id in ids if id is not None and (item := self.api.item((self.crate, id)))]

    def facts(self, item: Json) -> Iterator[str]:
        kind, inner = tagged(item["inner"])
        if kind not in ("struct", "enum", "union", "trait"):
            yield from self.member(item, "")
            return
        yield kind + "".join(self.generics(inner["generics"]))
        is_exhaustive = "non_exhaustive" not in item["attrs"]
        if kind == "trait":
            yield from self.trait(inner)
        elif kind == "enum":
            for variant in self.items(inner["variants"]):
                if self.omits(variant):
                    is_exhaustive = False
                else:
                    yield from self.variant(variant)
        else:
            shape, fields, has_private = self.fields(inner.get("kind", {"plain": inner}))
            is_exhaustive &= not has_private and not any(map(self.omits, fields))
            yield from (f"field {self.field(field)}" for field in fields if not self.omits(field))
            if is_exhaustive and shape != "{}":
                yield f"constructor {shape}".strip()
        if is_exhaustive and kind != "trait":
            yield "exhaustive"
        impls = [(self.crate, id) for id in inner["implementations" if kind == "trait" else "impls"]]
        for ref in impls + self.api.upper_impls[self.crate, item["id"]]:
            self.crate = ref[0]
            if (impl := self.api.item(ref)) and not self.omits(impl):
                yield from self.impl(impl["inner"]["impl"], is_of_trait=kind == "trait")

    def fields(self, kind: Json) -> tuple[str, list[Json], bool]:
        """The brackets of a struct or variant, its public fields, and whether it has private ones."""
        _, inner = tagged(kind)
        if inner is None:
            return "", [], False
        is_tuple = isinstance(inner, list)
        fields = self.items(inner if is_tuple else inner["fields"])
        return ("()", fields, None in inner) if is_tuple else ("{}", fields, inner["has_stripped_fields"])

    def field(self, field: Json) -> str:
        return f"{field['name']}: {self.type(field['inner']['struct_field'])}"

    def variant(self, item: Json) -> Iterator[str]:
        shape, fields, _ = self.fields(item["inner"]["variant"]["kind"])
        if "non_exhaustive" in item["attrs"]:
            yield f"variant {item['name']} {{..}}"
            yield from (f"in {item['name']}, field {self.field(field)}" for field in fields if not self.omits(field))
        else:
            yield f"variant {item['name']} {shape[:1]}{', '.join(sorted(map(self.field, fields)))}{shape[1:]}".strip()

    def trait(self, trait: Json) -> Iterator[str]:
        yield f"supertraits {self.bounds(trait['bounds']) or 'none'}"
        if trait["is_unsafe"]:
            yield "required unsafe impl"
        if trait["is_dyn_compatible"]:
            yield "dyn compatible"
        for item in self.items(trait["items"]):
            yield from self.member(item, item["name"])
            kind, inner = tagged(item["inner"])
            has_default = inner[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[kind]]
            if not has_default:
                yield f"required {item['name']}"

    def impl(self, impl: Json, is_of_trait: bool) -> Iterator[str]:
        trait = impl["trait"]
        if impl["blanket_impl"] or impl["is_negative"] or (trait and trait["path"] in IGNORED_TRAITS):
            return
        parameters, where = self.generics(impl["generics"])
        self.self_type = target = self.type(impl["for"])
        if trait is None:
            scope = f"impl{parameters} {target}{where}: " if "<" in target else ""
            for item in self.items(impl["items"]):
                yield from (scope + fact for fact in self.member(item, item["name"]))
        else:
            is_own = not is_of_trait and "<" not in target and not (trait["args"] or parameters)
            header = f"impl{parameters} {self.path(trait)}{'' if is_own else f' for {target}'}{where}"
            yield header
            for item in self.items(impl["items"]):
                if "assoc_type" in item["inner"]:
                    yield from (f"{header}: {fact}" for fact in self.member(item, item["name"]))
        self.self_type = "Self"

    def member(self, item: Json, name: str) -> Iterator[str]:
        if self.omits(item):
            return
        kind, inner = tagged(item["inner"])
        name = f" {name}" if name else ""
        match kind:
            case "function":
                parameters, where = self.generics(inner["generics"])
                words = "".join(f"{word} " for word in ("async", "unsafe") if inner["header"][f"is_{word}"])
                yield f"{words}fn{name}{parameters}{self.signature(inner['sig'])}{where}"
                if inner["header"]["is_const"]:
                    yield f"const fn{name}"
            case "constant" | "assoc_const":
                yield f"const{name}: {self.type(inner['type'])}"
            case "static":
                yield f"static: {self.type(inner['type'])}"
            case "type_alias" | "assoc_type":
                parameters, where = self.generics(inner["generics"])
                bounds = f": {self.bounds(inner['bounds'])}" if inner.get("bounds") else ""
                value = f" = {self.type(inner['type'])}" if inner["type"] else ""
                yield f"type{name}{parameters}{bounds}{value}{where}"
            case _:
                yield kind

    def signature(self, signature: Json) -> str:
        inputs = [("self: " if name == "self" else "") + self.type(type) for name, type in signature["inputs"]]
        text = ", ".join(inputs)
        for short in ("", "&", "&mut "):
            if inputs and inputs[0] == f"self: {short}{self.self_type}":
                text = ", ".join([f"{short}self", *inputs[1:]])
        return f"({text}){self.output(signature['output'])}"

    def output(self, type: Json) -> str:
        return f" -> {self.type(type)}" if type else ""

    def generics(self, generics: Json) -> tuple[str, str]:
        """The parameters, and all bounds as one sorted `where` clause."""
        parameters = []
        bounds: dict[str, list[Json]] = defaultdict(list)
        for parameter in generics["params"]:
            name, (kind, inner) = parameter["name"], tagged(parameter["kind"])
            if kind == "lifetime":
                parameters.append(name)
                bounds[name] += [{"outlives": other} for other in inner["outlives"]]
            elif kind == "const":
                parameters.append(f"const {name}: {self.type(inner['type'])}")
            elif not inner["is_synthetic"]:
                parameters.append(f"{name} = {self.type(inner['default'])}" if inner["default"] else name)
                bounds[name] += inner["bounds"]
        for kind, inner in map(tagged, generics["where_predicates"]):
            if kind == "bound_predicate":
                bounds[self.type(inner["type"])] += inner["bounds"]
            else:
                bounds[inner["lifetime"]] += [{"outlives": other} for other in inner["outlives"]]
        where = ", ".join(sorted(f"{name}: {self.bounds(some)}" for name, some in bounds.items() if some))
        return angled(parameters), f" where {where}" if where else ""

    def bounds(self, bounds: list[Json]) -> str:
        texts = set()
        for kind, inner in map(tagged, bounds):
            if kind == "trait_bound":
                texts.add(("?" if inner["modifier"] == "maybe" else "") + self.path(inner["trait"]))
            elif kind == "use":
                texts.add(f"use<{', '.join(tagged(captured)[1] for captured in inner)}>")
            else:
                texts.add(inner)
        return " + ".join(sorted(texts))

    def path(self, path: Json) -> str:
        ref = self.api.resolve((self.crate, path["id"]))
        item, arguments = self.api.item(ref), self.arguments(path["args"])
        if item and "type_alias" in item["inner"] and not arguments:
            outer, self.crate = self.crate, ref[0]
            text = self.type(item["inner"]["type_alias"]["type"])
            self.crate = outer
            return text
        return self.name(ref) + arguments

    def arguments(self, arguments: Json) -> str:
        if not arguments:
            return ""
        kind, inner = tagged(arguments)
        if kind == "parenthesized":
            return f"({', '.join(map(self.type, inner['inputs']))}){self.output(inner['output'])}"
        parts = []
        for kind, argument in map(tagged, inner["args"]):
            parts.append(self.type(argument) if kind == "type" else argument["expr"] if kind == "const" else argument)
        for constraint in inner["constraints"]:
            kind, binding = tagged(constraint["binding"])
            text = f" = {self.type(binding['type'])}" if kind == "equality" else f": {self.bounds(binding)}"
            parts.append(constraint["name"] + text)
        return angled([part for part in parts if part != "'_"])

    def type(self, type: Json) -> str:
        kind, inner = tagged(type)
        match kind:
            case "resolved_path":
                return self.path(inner)
            case "generic" | "primitive":
                return self.self_type if inner == "Self" else str(inner)
            case "tuple":
                return f"({', '.join(map(self.type, inner))}{',' if len(inner) == 1 else ''})"
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {inner['len']}]"
            case "borrowed_ref":
                lifetime = f"{inner['lifetime']} " if inner["lifetime"] not in (None, "'_") else ""
                return f"&{lifetime}{'mut ' if inner['is_mutable'] else ''}{self.type(inner['type'])}"
            case "raw_pointer":
                return f"*{'mut' if inner['is_mutable'] else 'const'} {self.type(inner['type'])}"
            case "function_pointer":
                return f"fn{self.signature(inner['sig'])}"
            case "impl_trait":
                return f"impl {self.bounds(inner)}"
            case "dyn_trait":
                traits = sorted(self.path(bound["trait"]) for bound in inner["traits"])
                return f"dyn {' + '.join(filter(None, [*traits, inner['lifetime']]))}"
            case "qualified_path":
                return f"{self.type(inner['self_type'])}::{inner['name']}{self.arguments(inner['args'])}"
        raise ValueError(f"rustdoc wrote a type of the unknown kind {kind}")


class DocumentedWriter(Writer):
    """Writes only items reachable from documented paths, directly or through documented signatures."""

    def listing(self) -> Listing:
        self.queue = [ref for ref in self.api.paths if self.paths(ref)]
        # Repeat until no new type is reached, because each new type may add impls.
        while True:
            reached = len(self.queue)
            listing = super().listing()
            if len(self.queue) == reached:
                return listing

    def paths(self, ref: Ref) -> set[str]:
        return super().paths(ref) & self.api.documented

    def omits(self, item: Json) -> bool:
        return is_hidden(item)

    def impl(self, impl: Json, is_of_trait: bool) -> Iterator[str]:
        """Skips impls such as `From<Internal> for Documented`, which do not expose `Internal`."""
        if impl["blanket_impl"]:
            return
        reached = len(self.queue)
        self.type(impl["for"])
        if impl["trait"]:
            self.path(impl["trait"])
        if len(self.queue) > reached:
            del self.queue[reached:]
        else:
            yield from super().impl(impl, is_of_trait)
