//! Programs of a developer: `git status` and `cargo build`.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use ministry_tests::{Program, tree};

use crate::inputs::TOOLCHAIN;
use crate::timing::once;
use crate::work::Work;

/// Number of source files of the crate.
const MODULES: usize = 20;
/// Runs of `git status`.
const RUNS: usize = 5;

/// Measures a repeated `git status` in a tree without changes, and the first build of a small crate.
pub fn git_and_cargo(work: &mut Work<'_>) -> Result<()> {
    let (files, tools) = (work.sizes.tree / 3, work.inputs.join(TOOLCHAIN).join("bin"));
    // Root's environment names folders that this user cannot read.
    let program = |name| {
        let path = format!("PATH={}:/usr/bin:/bin", tools.display());
        Program::new("env").args(["-i", &path, &format!("HOME={}", work.inputs.display()), name])
    };
    tree::make(&work.here, files, 5);
    let git = |words: &str| {
        let git = program("git").args(["-c", "gc.auto=0"]);
        let git = git.args(["-c", "user.name=Tester", "-c", "user.email=tester@example.org"]);
        git.args(words.split(' ')).dir(&work.here).ok()
    };
    // git reads files again that are as new as its index, in whole seconds.
    std::thread::sleep(Duration::from_secs(1));
    git("init");
    let added = once(files, || Ok(["add .", "commit -qm first"].map(git)))?;
    work.line("git add and commit", "file", added);
    git("status");
    let status = once(RUNS * files, || {
        ensure!((0..RUNS).all(|_| git("status --short").is_empty()), "git sees changes");
        Ok(())
    })?;
    work.line("git status, again", "file", status);
    let build = |source: &Path| {
        write_crate(source)?;
        once(MODULES, || Ok(program("cargo").args(["build", "--offline"]).dir(source).ok()))
    };
    // Loads the compiler from the disk.
    build(&work.inputs.join("crate"))?;
    work.line("cargo build", "file", build(&work.here.join("crate"))?);
    Ok(())
}

fn write_crate(folder: &Path) -> Result<()> {
    fs::create_dir_all(folder.join("src"))?;
    let manifest =
        "[package]\nname = \"small\"\nversion = \"0.1.0\"\nedition = \"2021\"\n[workspace]\n";
    fs::write(folder.join("Cargo.toml"), manifest)?;
    let (mut modules, mut calls) = (String::new(), String::new());
    for number in 0..MODULES {
        let code = format!(
            "pub fn run() {{ println!(\"{{:?}}\", std::collections::BTreeSet::from([[0u8; {number}]])); }}"
        );
        fs::write(folder.join(format!("src/part{number}.rs")), code)?;
        modules += &format!("mod part{number};\n");
        calls += &format!("part{number}::run();\n");
    }
    Ok(fs::write(folder.join("src/main.rs"), format!("{modules}fn main() {{\n{calls}}}\n"))?)
}
