#!/usr/bin/env python3
"""Records a release: writes Rust code that uses each public item with exactly its types, doc-hidden items included.

At the commit of the release, run:

    cargo xtask api --check
    tests/released/signatures.py target/api/doc tests/released/COMMIT/src/signatures

It leaves out what the signatures of earlier releases already have, the modules `__private`, and the bindings that follow
from UCX's headers. It reads format 57 of rustdoc's JSON, which Rust 1.95 writes.
"""

import json
import re
import sys
from pathlib import Path
from typing import ClassVar

# An item that two crates export at the same depth gets its name from the earlier one.
CRATES = """
ucx_sys ucrpc_transport ucrpc_proto ucrpc_rpc ucrpc_net ucrpc_http ucrpc_names ucrpc_tonic ucrpc_build ucrpc
""".split()

IMPORTS = """
use std::{
    any::Any, borrow::Cow, fmt::{Debug, Display}, hash::Hash, io::{IoSlice, IoSliceMut}, net::SocketAddr,
    ops::{Deref, DerefMut}, os::fd::OwnedFd, path::{Path, PathBuf}, pin::Pin, str::FromStr, sync::Arc,
    task::{Context, Poll}, time::{Duration, Instant},
};
"""

PRELUDE = """
AsMut AsRef Box Clone Copy Default DoubleEndedIterator Drop Eq ExactSizeIterator Extend Fn FnMut FnOnce From
FromIterator Future Into IntoFuture IntoIterator Iterator Option Ord PartialEq PartialOrd Send Sized String Sync
TryFrom TryInto Unpin Vec
"""

# Names of the standard library that the prelude or IMPORTS has.
IN_SCOPE = set(re.findall(r"\b[A-Z]\w+", IMPORTS)) | set(PRELUDE.split())

# Rustdoc names the module that defines an item, which may be private. These rules lead to a public path.
PUBLIC_PATHS = [
    (r"^(core|alloc)::", "std::"),
    (r"^std::result::Result$", "Result"),
    (r"^(std::os::fd|std::os::unix::net|std::sync::atomic|std::\w+)::.*::(\w+)$", r"\1::\2"),
    (r"^(bytes|prost|prost_types|prost_build|futures_core|rustls|http|libc)::.*::(\w+)$", r"\1::\2"),
    (r"^(tokio::net::tcp)::split\w*::(\w+)$", r"\1::\2"),
    (r"^(tokio::\w+|hyper_util::rt|axum::serve|tonic::transport::server)::.*::(\w+)$", r"\1::\2"),
    (r"^http::Uri$", "tonic::transport::Uri"),
    (r"^http::InvalidUri$", "http::uri::InvalidUri"),
    (r"^axum_core::.*::IntoResponse$", "axum::response::IntoResponse"),
    (r"^rustls::ServerCertVerifier$", "rustls::client::danger::ServerCertVerifier"),
    (r"^(hyper::rt|tonic::service)::.*::(\w+)$", r"\1::\2"),
    (r"^tonic::transport::.*::(Error|ClientTlsConfig)$", r"tonic::transport::\1"),
    (r"^tonic::transport::channel::.*::Change$", "tonic::transport::channel::Change"),
    (r"^tonic::transport::channel::Channel$", "ucrpc_tonic::tunnel::upstream::transport::Channel"),
    (r"^tokio::sync::Sender$", "tokio::sync::mpsc::Sender"),
    (r"^tower_layer::\w+::(\w+)$", r"tower::layer::util::\1"),
    (r"^tower::util::.*::(\w+)$", r"tower::util::\1"),
    (r"^tower_layer::Layer$", "tower::Layer"),
]

# Unstable traits, and those that say nothing about the API.
IGNORED_TRAITS = {"Drop", "Freeze", "RefUnwindSafe", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin", "UnwindSafe"}

# What the implementations of our traits choose for their associated types.
ASSOCIATED = {"Future": "std::future::Ready<Result<ucrpc_rpc::call::RawResponse, ucrpc_rpc::Status>>"}


class Unnameable(Exception):
    """A type that is public, but has no public path."""


def parts(tagged):
    """The variant and the content of an enum, as serde writes it."""
    return (tagged, None) if isinstance(tagged, str) else next(iter(tagged.items()))


def is_hidden(item):
    return {"other": "#[doc(hidden)]"} in item["attrs"]


def angled(words):
    return f"<{', '.join(words)}>" if words else ""


class Crate:
    """The description of a library, and the paths at which users reach its items."""

    # For the definition of each item of all crates: whether it is hidden, and its best public path.
    names: ClassVar[dict] = {}

    def __init__(self, folder, name):
        described = json.loads((folder / f"{name}.json").read_text())
        assert described["format_version"] == 57, "this script reads another format"
        self.name, self.index, self.paths = name, described["index"], described["paths"]
        self.exports, self.items = [], {}
        self.walk(self.item(described["root"]), name, False)

    def item(self, id):
        return self.index[str(id)]

    def definition(self, id):
        return "::".join(self.paths[str(id)]["path"])

    def walk(self, module, path, hidden):
        for entry in map(self.item, module["inner"]["module"]["items"]):
            kind, inner = parts(entry["inner"])
            id, name = (inner["id"], inner["name"]) if kind == "use" else (entry["id"], entry["name"])
            item = self.index.get(str(id))
            if name == "__private":
                continue
            if kind == "impl" or item and item["span"] and item["span"]["filename"].endswith("/bindings.rs"):
                self.note(id, f"{path}::{name}", hidden)
                continue
            is_module = item and "module" in item["inner"]
            below = hidden or is_hidden(entry) or bool(item and is_hidden(item))
            if kind == "use" and inner["is_glob"]:
                # What we re-export from tonic is tonic's to keep.
                if item:
                    self.walk(item, path, below)
                continue
            self.exports.append((below, path, name))
            if is_module:
                self.walk(item, f"{path}::{name}", below)
            elif item:
                self.items[id] = item
                self.note(id, f"{path}::{name}", below)
            elif self.name == "ucrpc_transport":
                # Users know the types of ucrpc_proto by these paths.
                self.note(id, f"{path}::{name}", below)

    def note(self, id, path, hidden):
        if str(id) in self.paths:
            key, new = self.definition(id), (hidden, path)
            self.names[key] = min(self.names.get(key, new), new, key=lambda name: (name[0], name[1].count("::")))

    def path_of(self, id):
        path = self.definition(id)
        if path.split("::")[0] in CRATES:
            if path in self.names:
                return self.names[path][1]
            if path.startswith("ucx_sys::bindings::"):
                return path.replace("bindings::", "")
            raise Unnameable(path)
        for pattern, replacement in PUBLIC_PATHS:
            path = re.sub(pattern, replacement, path)
        last = path.split("::")[-1]
        return last if path.startswith("std::") and last in IN_SCOPE else path


class Printer:
    """Writes types. `this` replaces `Self`, and `elided` replaces the lifetimes that have no name."""

    def __init__(self, crate, this="Self", associated=None, elided=None):
        self.crate, self.this, self.associated, self.elided = crate, this, associated or {}, elided

    def with_elided(self, lifetime):
        return Printer(self.crate, self.this, self.associated, lifetime)

    def type(self, type):
        kind, it = parts(type)
        if kind == "resolved_path":
            return self.path(it)
        if kind == "generic":
            return self.this if it == "Self" else it
        if kind == "primitive":
            return "!" if it == "never" else it
        if kind == "tuple":
            return f"({', '.join(map(self.type, it))}{',' * (len(it) == 1)})"
        if kind == "slice":
            return f"[{self.type(it)}]"
        if kind == "array":
            return f"[{self.type(it['type'])}; {it['len']}]"
        if kind == "raw_pointer":
            return f"*{'mut' if it['is_mutable'] else 'const'} {self.type(it['type'])}"
        if kind == "borrowed_ref":
            lifetime, target = it["lifetime"] or self.elided, self.type(it["type"])
            if parts(it["type"])[0] in ("dyn_trait", "impl_trait") and " + " in target:
                target = f"({target})"
            return f"&{lifetime + ' ' if lifetime else ''}{'mut ' * it['is_mutable']}{target}"
        if kind == "impl_trait":
            return f"impl {self.bounds(it)}"
        if kind == "dyn_trait":
            traits = [self.binder(one) + self.path(one["trait"]) for one in it["traits"]]
            return "dyn " + " + ".join(traits + [self.lifetime(it["lifetime"])] * bool(it["lifetime"]))
        if kind == "function_pointer":
            header, inputs = it["header"], [type for _, type in it["sig"]["inputs"]]
            prefix = "unsafe " * header["is_unsafe"] + 'extern "C" ' * (header["abi"] != "Rust")
            return f"{self.binder(it)}{prefix}fn{self.call(inputs, it['sig']['output'])}"
        assert kind == "qualified_path", kind
        if it["self_type"] == {"generic": "Self"} and it["name"] in self.associated:
            return self.associated[it["name"]]
        if not it["trait"]["path"]:
            return f"{self.type(it['self_type'])}::{it['name']}"
        return f"<{self.type(it['self_type'])} as {self.path(it['trait'])}>::{it['name']}"

    def lifetime(self, name):
        return self.elided or name if name == "'_" else name

    def call(self, inputs, output):
        plain = self.with_elided(None)
        return f"({', '.join(map(plain.type, inputs))})" + (f" -> {plain.type(output)}" if output else "")

    def path(self, path, more=()):
        name, (kind, it) = self.crate.path_of(path["id"]), parts(path["args"] or "none")
        if kind == "parenthesized":
            return name + self.call(it["inputs"], it["output"])
        words = []
        for kind, argument in map(parts, it["args"] if it else []):
            words.append({"lifetime": self.lifetime, "type": self.type, "const": lambda c: c["expr"]}[kind](argument))
        for one in it["constraints"] if it else []:
            kind, value = parts(one["binding"])
            words.append(one["name"] + (f" = {self.type(value['type'])}" if kind == "equality" else f": {self.bounds(value)}"))
        return name + angled(words + list(more))

    def binder(self, it):
        return f"for{angled([param['name'] for param in it['generic_params']])} " if it["generic_params"] else ""

    def bounds(self, bounds):
        def one(kind, it):
            if kind == "outlives":
                return self.lifetime(it)
            return self.binder(it) + "?" * (it["modifier"] == "maybe") + self.path(it["trait"])

        # A list of captures names parameters that the caller's function may not have.
        return " + ".join(one(*parts(bound)) for bound in bounds if "use" not in bound)

    def generics(self, *all):
        """The declarations of the parameters, the names of those that are no lifetimes, and the `where` clause."""
        lifetimes, others, names, clauses = [], [], [], []
        for param in (param for generics in all for param in generics["params"]):
            name, (kind, it) = param["name"], parts(param["kind"])
            if kind == "lifetime":
                lifetimes.append(name + (": " + " + ".join(it["outlives"]) if it["outlives"] else ""))
            elif kind == "const" or not it["is_synthetic"]:
                bounds = self.type(it["type"]) if kind == "const" else self.bounds(it["bounds"])
                others.append("const " * (kind == "const") + name + (f": {bounds}" if bounds else ""))
                names.append(name)
        for kind, it in (parts(one) for generics in all for one in generics["where_predicates"]):
            if kind == "bound_predicate":
                clauses.append(f"{self.binder(it)}{self.type(it['type'])}: {self.bounds(it['bounds'])}")
        return lifetimes + others, names, f" where {', '.join(clauses)}" if clauses else ""


NO_GENERICS = {"params": [], "where_predicates": []}


def function(printer, item, name, callee, outer=NO_GENERICS, more=()):
    """A function with the same signature that calls this one."""
    it = item["inner"]["function"]
    inputs, output, header = it["sig"]["inputs"], it["sig"]["output"], it["header"]
    try:
        result = printer.type(output) if output else "()"
    except Unnameable:
        output, result = None, "impl Sized"
    # Only a method's result borrows from `self` without saying so.
    borrowing = printer.with_elided("'me")
    borrows = bool(output and inputs and inputs[0][0] == "self") and borrowing.type(output) != result
    names = [
        "this" if name == "self" else name if re.fullmatch(r"[a-z]\w*", name) and name != "this" else f"a{at}"
        for at, (name, _) in enumerate(inputs)
    ]
    try:
        types = [(borrowing if borrows and at == 0 else printer).type(type) for at, (_, type) in enumerate(inputs)]
        declared, _, where = printer.generics(outer, it["generics"])
    except Unnameable:
        # A method of a generic type cannot even be named without its types. The generated code of the release calls it.
        if "::<" in callee:
            return None
        return f"pub fn {name}() {{ let _ = {callee}; }}"
    own = printer.generics(it["generics"])[1]
    declared = sorted(["'me"] * borrows + list(more) + declared, key=lambda word: not word.startswith("'"))
    qualifiers = "".join(f"{word} " for word in ("const", "async", "unsafe") if header[f"is_{word}"])
    parameters = ", ".join(f"{name}: {type}" for name, type in zip(names, types))
    call = f"{callee}{'::' * bool(own)}{angled(own)}({', '.join(names)}){'.await' * header['is_async']}"
    result = borrowing.type(output) if borrows else result
    return f"pub {qualifiers}fn {name}{angled(declared)}({parameters}) -> {result}{where} {{ {call} }}"


def field_type(printer, field):
    try:
        return printer.type(field["inner"]["struct_field"])
    except Unnameable:
        return "_"


def fields(crate, shape):
    """The public fields of a struct or variant, and whether it has no others."""
    kind, it = parts(shape)
    ids = [] if it is None else it if kind == "tuple" else it["fields"]
    is_all = None not in ids and not (isinstance(it, dict) and it["has_stripped_fields"])
    return [crate.item(id) for id in ids if id is not None], is_all


def pattern(path, members, is_complete=True):
    bound = [f"{field['name']}: f{field['name']}" if field["name"].isdigit() else field["name"] for field in members]
    return f"{path} {{ {', '.join(bound + ['..'] * (not is_complete))} }}"


def variable(field):
    return "f" * field["name"].isdigit() + field["name"]


def data(crate, item, path, name):
    """Code that takes a struct apart, or matches an enum."""
    kind, it = parts(item["inner"])
    declared, _, where = Printer(crate).generics(it["generics"])
    this = path + angled([param["name"] for param in it["generics"]["params"]])
    printer, is_open = Printer(crate, this), "non_exhaustive" not in item["attrs"]
    if kind == "enum":
        arms = []
        for variant in map(crate.item, it["variants"]):
            members, _ = fields(crate, variant["inner"]["variant"]["kind"])
            checks = "".join(f" let _: &{field_type(printer, field)} = {variable(field)};" for field in members)
            shape = pattern(f"{path}::{variant['name']}", members, "non_exhaustive" not in variant["attrs"])
            arms.append(f"        {shape.replace('{  }', '{}')} => {{{checks}{' ' * bool(checks)}}}\n")
        arms += ["        _ => {}\n"] * (not is_open)
        return f"pub fn variants_of_{name}{angled(declared)}(this: &{this}){where} {{\n    match this {{\n{''.join(arms)}    }}\n}}"
    members, is_all = fields(crate, it["kind"])
    if members and is_all and is_open:
        parameters = ", ".join(f"{variable(field)}: {field_type(printer, field)}" for field in members)
        shape = pattern(path, members)
        return (
            "/// Every field is public, so users build it and take it apart.\n"
            f"pub fn build_{name}{angled(declared)}({parameters}) -> {this}{where} {{\n    let {shape} = {shape};\n    {shape}\n}}"
        )
    checks = " ".join(f"let _: &{field_type(printer, field)} = &this.{field['name']};" for field in members)
    return members and f"pub fn fields_of_{name}{angled(declared)}(this: &{this}){where} {{\n    {checks}\n}}"


def implementation(crate, block):
    """Code that needs this implementation of a trait, with its associated types."""
    printer = Printer(crate, Printer(crate).type(block["for"]))
    associated = []
    for member in map(crate.item, block["items"]):
        try:
            if "assoc_type" in member["inner"]:
                associated.append(f"{member['name']} = {printer.type(member['inner']['assoc_type']['type'])}")
        except Unnameable:
            pass
    named = printer.with_elided("'static")
    bound = named.path(block["trait"], associated).replace("'_", "'static")
    declared, _, where = printer.generics(block["generics"])
    if not declared:
        return named.type(block["for"]), bound
    inner = ", ".join(sorted(declared + [f"This: {bound}"], key=lambda word: not word.startswith("'")))
    names = printer.generics(block["generics"])[1]
    return None, (
        f"const _: () = {{ fn has<{inner}>(){where} {{}} "
        f"fn check{angled(declared)}(){where} {{ has::{angled(names + [printer.this])}() }} }};"
    )


def implementations(crate, blocks):
    bounds = {}
    for block in blocks:
        trait = block["trait"]
        if not trait or block["blanket_impl"] or block["is_negative"]:
            continue
        if crate.definition(trait["id"]).split("::")[-1] in IGNORED_TRAITS:
            continue
        try:
            this, bound = implementation(crate, block)
        except Unnameable:
            continue
        bounds.setdefault(this, []).append(bound)
    yield from bounds.pop(None, [])
    yield from (f"has!({this}: {' + '.join(sorted(all))});" for this, all in bounds.items())


def trait(crate, item, path, name):
    """Calls of a trait's methods, and an implementation with only the required ones."""
    it = item["inner"]["trait"]
    required, inside = [], Printer(crate)
    for member in map(crate.item, it["items"]):
        kind, inner = parts(member["inner"])
        if kind == "assoc_type":
            required.append(f"    type {member['name']} = {ASSOCIATED[member['name']]};\n")
            continue
        callee = f"<This as {path}>::{member['name']}"
        printer = Printer(crate, "This", {key: f"<This as {path}>::{key}" for key in ASSOCIATED})
        yield is_hidden(member), function(printer, member, f"{name}_{member['name']}", callee, more=[f"This: {path}"])
        if not inner["has_body"]:
            declared, _, where = inside.generics(inner["generics"])
            inputs = [f"{'self' if name == 'self' else '_'}: {inside.type(type)}" for name, type in inner["sig"]["inputs"]]
            result = f" -> {inside.type(inner['sig']['output'])}" if inner["sig"]["output"] else ""
            required.append(f"    fn {member['name']}{angled(declared)}({', '.join(inputs)}){result}{where} {{ loop {{}} }}\n")
    yield False, f"impl {path} for crate::Own {{\n{''.join(required)}}}"
    if it["is_dyn_compatible"]:
        yield False, f"pub type Dyn{item['name']} = Box<dyn {path}>;"
    blocks = [crate.item(id)["inner"]["impl"] for id in it["implementations"]]
    yield from ((False, code) for code in implementations(crate, blocks))


def uses(crate, item, path):
    """Pieces of code that use an item, each with whether it uses something hidden inside the item."""
    (kind, it), printer = parts(item["inner"]), Printer(crate)
    name = item["name"].lower()
    if kind == "function":
        yield False, function(printer, item, name, path)
    elif kind == "constant":
        yield False, f"pub const {path.replace('::', '_').upper()}: {printer.with_elided(chr(39) + 'static').type(it['type'])} = {path};"
    elif kind == "type_alias":
        declared = angled([param["name"] for param in it["generics"]["params"]])
        yield False, f"pub fn alias_{name}{declared}(this: Box<{path}{declared}>) -> Box<{printer.type(it['type'])}> {{ this }}"
    elif kind == "trait":
        yield from trait(crate, item, path, name)
    elif kind in ("struct", "enum"):
        yield False, data(crate, item, path, name)
        blocks = [crate.item(id)["inner"]["impl"] for id in it["impls"]]
        # Rustdoc leaves the type's own bounds out of `Send` and the like.
        for generics in (block["generics"] for block in blocks if block["is_synthetic"]):
            generics["params"] = it["generics"]["params"]
            generics["where_predicates"] += it["generics"]["where_predicates"]
        for block in (block for block in blocks if not block["trait"]):
            this = printer.type(block["for"])
            inside, prefix = Printer(crate, this), this.replace("<", "::<", 1)
            for member in map(crate.item, block["items"]):
                callee, own = f"{prefix}::{member['name']}", f"{name}_{member['name']}"
                if "function" in member["inner"]:
                    yield is_hidden(member), function(inside, member, own, callee, block["generics"])
                else:
                    type = inside.with_elided("'static").type(member["inner"]["assoc_const"]["type"])
                    yield is_hidden(member), f"pub const {own.upper()}: {type} = {callee};"
        yield from ((False, code) for code in implementations(crate, blocks))


def record(crate):
    """All pieces of code for a crate, each with whether it uses something hidden."""
    modules = {}
    for hidden, module, name in crate.exports:
        modules.setdefault((hidden, module), []).append(f"{name} as _")
    for (hidden, module), names in sorted(modules.items()):
        yield hidden, f"use {module}::{{{', '.join(sorted(names))}}};"
    named = [(*crate.names[crate.definition(id)], item) for id, item in crate.items.items()]
    for hidden, path, item in sorted(named, key=lambda entry: entry[1]):
        try:
            for inner, code in uses(crate, item, path):
                if code:
                    yield hidden or inner, code
        except Unnameable as error:
            print(f"{path} is recorded only in part: {error} has no public path", file=sys.stderr)


def write(file, about, pieces):
    if not pieces:
        return
    taken = set()

    def unique(match):
        name = match[2]
        while name in taken:
            name += "_"
        taken.add(name)
        return match[1] + name

    # Items of different modules may have one name.
    text = re.sub(r"^(pub (?:const |async |unsafe )*fn )(\w+)", unique, "\n".join(pieces), flags=re.MULTILINE)
    file.write_text(f"//! {about}\n//! Written by `tests/released/signatures.py`. Do not edit it.\n{IMPORTS}\n{text}\n")


def main(docs, out):
    earlier = [file for file in Path(__file__).parent.glob("**/signatures/*.rs") if file.parent.resolve() != out.resolve()]
    known = "".join(file.read_text() for file in earlier)
    out.mkdir(parents=True, exist_ok=True)
    hidden = []
    for crate in [Crate(docs, name) for name in CRATES]:
        pieces = [(is_hidden, code) for is_hidden, code in record(crate) if f"\n{code}\n" not in known]
        hidden += [code for is_hidden, code in pieces if is_hidden]
        about = f"Uses each public item of `{crate.name}` that no earlier release has recorded in this form."
        write(out / f"{crate.name}.rs", about, [code for is_hidden, code in pieces if not is_hidden])
    write(out / "hidden.rs", "Uses each public item that the documentation hides, of all crates.", hidden)


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
