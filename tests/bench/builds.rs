//! Programs of a developer: `git status` and `cargo build`.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use ministry_tests::{Program, tree};

use crate::figures::Figure;
use crate::measures::{Sizes, figures, once};
use crate::places::Places;

/// Number of source files of the crate.
const MODULES: usize = 20;
const DEADLINE: Duration = Duration::from_secs(1_200);

/// Measures the second `git status` in a tree without changes, and the first build of a small crate.
pub fn git_and_cargo(places: &mut Places, sizes: &Sizes) -> Result<Vec<Figure>> {
    let mut sides = Vec::new();
    for top in places.all() {
        let folder = top.join("work");
        tree::make(&folder, sizes.tree, 5);
        let git = |words: &str| {
            let git = Program::new("git").args(["-c", "gc.auto=0", "-c", "safe.directory=*"]);
            let git = git.args(["-c", "user.name=Tester", "-c", "user.email=tester@example.org"]);
            git.args(words.split(' ')).dir(&folder).within(DEADLINE).ok()
        };
        for words in ["init", "add .", "commit -qm first"] {
            git(words);
        }
        // git reads files again that are as new as its index, in whole seconds.
        std::thread::sleep(Duration::from_secs(1));
        git("status");
        let status = once(sizes.tree, || {
            ensure!(git("status --short").is_empty(), "git sees changes");
            Ok(())
        })?;
        let source = folder.join("crate");
        write_crate(&source)?;
        let cargo = Program::new("cargo").args(["build", "--offline"]).dir(&source);
        let cargo = cargo.env("CARGO_TARGET_DIR", source.join("target")).within(DEADLINE);
        let built = once(MODULES, || {
            cargo.ok();
            Ok(())
        })?;
        sides.push([status, built]);
        fs::remove_dir_all(&folder)?;
    }
    Ok(figures(
        [("git status, again", sizes.tree, "file"), ("cargo build", MODULES, "file")],
        sides,
    ))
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
