//! Turns each page into a Rust file with the same name and the same line numbers, so that the compiler's errors point to
//! the page. Also generates the services that the pages use, from their definitions in the manual.

#[allow(dead_code, reason = "only the test reads the prose")]
mod page;

use std::{env, fs, io, path::PathBuf};

use page::Page;

fn main() -> io::Result<()> {
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo sets it"));
    let pages = page::all();

    let mut files = Vec::new();
    for (name, page) in [("store", "rpc"), ("hello", "tonic"), ("checkpoints", "dataloader")] {
        let file = out.join(name).with_extension("proto");
        fs::write(&file, schema(&pages, &format!("docs/{page}.md")))?;
        files.push(file);
    }
    ucrpc_build::configure().emit_rerun_if_changed(false).compile(&files, &[&out])?;

    // The root cannot be watched for new pages, because it contains `target`. The test notices a page that was missed.
    println!("cargo:rerun-if-changed={}", page::root().join("docs").display());
    let (mut modules, mut compiled) = (String::new(), Vec::new());
    for (number, page) in pages.iter().enumerate() {
        println!("cargo:rerun-if-changed={}", page::root().join(&page.path).display());
        let file = out.join(&page.path);
        fs::create_dir_all(file.parent().expect("it is below OUT_DIR"))?;
        fs::write(&file, source(page))?;
        modules += &format!("mod page_{number} {{ use super::*; include!({file:?}); }}\n");
        compiled.extend(page.compiled_blocks().map(|block| (&page.path, block.line)));
    }
    modules += &format!("pub(crate) const COMPILED: &[(&str, usize)] = &{compiled:?};\n");
    fs::write(out.join("pages.rs"), modules)
}

/// The first protobuf block of a page.
fn schema<'a>(pages: &'a [Page], path: &str) -> &'a str {
    let page = pages.iter().find(|page| page.path == path).expect("the page exists");
    &page.blocks.iter().find(|block| block.language == "protobuf").expect("it defines a service").code
}

/// Makes each Rust block the body of a function. `context.rs` has the names that a block may use without defining them.
/// A whole program becomes a module instead, which sees none of those names, and has a test that runs it.
fn source(page: &Page) -> String {
    let mut source = String::new();
    for block in page.compiled_blocks() {
        source += &"\n".repeat(block.line - 1 - source.lines().count());
        let (line, code) = (block.line, &block.code);
        source += &if block.is_program {
            format!("mod line_{line} {{\n{code}#[test] fn runs() {{ main().unwrap() }} }}\n")
        } else {
            format!(
                "async fn line_{line}(Given {{ channel, store, service, routes, app }}: Given) -> Outcome {{ {{\n{code}}}; Ok(()) }}\n"
            )
        };
    }
    source
}
