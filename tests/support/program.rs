//! Runs programs with a deadline. If one hangs, the test fails and shows where it waits.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{Read, Seek};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use crate::needs;
use crate::process::end_with_parent;

/// Default deadline of a program.
const DEADLINE: Duration = Duration::from_secs(120);

/// Functions of all scripts. They replace `! COMMAND`, whose result `bash -e` ignores.
const ASSERTIONS: &str = r#"
fails() {
    local status=0; "$@" || status=$?
    # 127: there is no such command.
    case $status in 0 | 127) echo "this had to fail, but ended with $status: $*" >&2; exit 1 ;; esac
}
fails_with() {
    local said
    if said=$(fails "${@:2}" 2>&1) && [[ $said == *"$1"* ]]; then return; fi
    echo "'${*:2}' had to fail with '$1': $said" >&2; exit 1
}
"#;

/// Prints the ids of all processes that serve mounts. Only an isolated script may ask, because it sees no others.
const MOUNT_PROCESSES: &str = r#"
mount_processes() {
    [[ $$ == 1 ]] || return
    { find /proc/[0-9]*/fd -lname /dev/fuse 2>/dev/null || true; } | cut -d / -f 3 | sort -u | grep .
}
"#;

/// A program to run.
#[derive(Debug, Clone)]
pub struct Program {
    words: Vec<OsString>,
    folder: Option<PathBuf>,
    environment: Vec<(OsString, OsString)>,
    user: Option<(u32, u32, Vec<u32>)>,
    deadline: Duration,
}

/// The result of a program.
#[derive(Debug)]
pub struct Ended {
    /// Its exit status.
    pub status: ExitStatus,
    /// Standard output.
    pub out: String,
    /// Standard error.
    pub err: String,
    line: String,
}

impl Program {
    /// Creates a program by name or path.
    pub fn new(name: impl AsRef<OsStr>) -> Program {
        Program {
            words: vec![name.as_ref().to_owned()],
            folder: None,
            environment: Vec::new(),
            user: None,
            deadline: DEADLINE,
        }
    }

    /// Creates a `bash` script that stops at the first error, also within `$(…)`. It can use
    /// `fails COMMAND…`, `fails_with MESSAGE COMMAND…` and, if it is isolated, `mount_processes`.
    pub fn script(text: &str) -> Program {
        let shell = Program::new("bash").args(["-euo", "pipefail", "-O", "inherit_errexit", "-c"]);
        shell.arg(format!("{ASSERTIONS}{MOUNT_PROCESSES}{text}"))
    }

    /// Creates a Python program from its path below `tests`. It can import `holds`.
    pub fn python(script: &str) -> Program {
        Program::new("python3").arg(crate::root().join("tests").join(script)).with_holds()
    }

    /// Lets the Python programs that this one runs import `holds`.
    pub fn with_holds(self) -> Program {
        let support = crate::root().join("tests/support");
        self.env("PYTHONPATH", support).env("PYTHONDONTWRITEBYTECODE", "1")
    }

    /// Runs the program in new mount and process namespaces, so that its mounts and background
    /// processes end with it.
    pub fn isolated(self) -> Program {
        needs::root();
        self.through(["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"])
    }

    /// Lets another program start this one.
    pub fn through<'a>(mut self, starter: impl IntoIterator<Item = &'a str>) -> Program {
        self.words.splice(..0, starter.into_iter().map(OsString::from));
        self
    }

    /// Adds an argument.
    pub fn arg(mut self, word: impl AsRef<OsStr>) -> Program {
        self.words.push(word.as_ref().to_owned());
        self
    }

    /// Adds arguments.
    pub fn args<W: AsRef<OsStr>>(mut self, words: impl IntoIterator<Item = W>) -> Program {
        self.words.extend(words.into_iter().map(|word| word.as_ref().to_owned()));
        self
    }

    /// Sets the working folder.
    pub fn dir(mut self, folder: &Path) -> Program {
        self.folder = Some(folder.to_owned());
        self
    }

    /// Sets an environment variable.
    pub fn env(mut self, name: &str, value: impl AsRef<OsStr>) -> Program {
        self.environment.push((name.into(), value.as_ref().to_owned()));
        self
    }

    /// Runs the program as this user with these supplementary groups.
    pub fn user(mut self, user: u32, group: u32, groups: &[u32]) -> Program {
        needs::root();
        self.user = Some((user, group, groups.to_vec()));
        self
    }

    /// Sets the deadline.
    pub fn within(mut self, deadline: Duration) -> Program {
        self.deadline = deadline;
        self
    }

    /// Runs the program. Panics if it does not exit in time.
    pub fn run(&self) -> Ended {
        let mut out = tempfile::tempfile().expect("a temporary file");
        let mut err = tempfile::tempfile().expect("a temporary file");
        let mut child = self
            .command(&out, &err)
            .spawn()
            .unwrap_or_else(|error| panic!("cannot run {}: {error}", self.line()));
        let began = Instant::now();
        let status = loop {
            if let Some(status) = child.try_wait().expect("our child can be asked") {
                break status;
            }
            if began.elapsed() > self.deadline {
                let id = child.id();
                let place = waits_where(id);
                // SAFETY: no memory is involved; the group is the child's, which is not reaped.
                unsafe { libc::kill(-(id as libc::pid_t), libc::SIGKILL) };
                let (out, err) = (text(&mut out), text(&mut err));
                panic!(
                    "{} did not end within {:?}\nit waits:\n{place}\n{out}\n{err}",
                    self.line(),
                    self.deadline
                );
            }
            // Sleep: the interval of a poll.
            std::thread::sleep(Duration::from_millis(if began.elapsed().as_millis() < 100 {
                1
            } else {
                10
            }));
        };
        Ended { status, out: text(&mut out), err: text(&mut err), line: self.line() }
    }

    /// Runs the program, requires success, and returns its standard output.
    pub fn ok(&self) -> String {
        let ended = self.run();
        assert!(ended.status.success(), "{ended}");
        ended.out
    }

    /// Runs the program and requires a failure.
    pub fn fails(&self) -> Ended {
        let ended = self.run();
        assert!(!ended.status.success(), "this had to fail: {ended}");
        ended
    }

    fn command(&self, out: &File, err: &File) -> Command {
        let mut words = self.words.iter();
        let mut command = Command::new(words.next().expect("a program has a name"));
        command.args(words).stdin(Stdio::null());
        command.env("LC_ALL", "C.UTF-8").envs(self.environment.iter().cloned());
        command.stdout(out.try_clone().expect("a descriptor can be copied"));
        command.stderr(err.try_clone().expect("a descriptor can be copied"));
        if let Some(folder) = &self.folder {
            command.current_dir(folder);
        }
        if let Some((user, group, groups)) = self.user.clone() {
            // SAFETY: system calls only, on memory that was allocated before the fork.
            unsafe {
                command.pre_exec(move || become_user(user, group, &groups));
            }
        }
        end_with_parent(&mut command);
        command
    }

    /// Returns the command line.
    pub fn line(&self) -> String {
        let words: Vec<_> = self.words.iter().map(|word| word.to_string_lossy()).collect();
        words.join(" ").replace(ASSERTIONS, "").replace(MOUNT_PROCESSES, "")
    }
}

fn become_user(user: u32, group: u32, groups: &[u32]) -> std::io::Result<()> {
    // SAFETY: the pointer and the length belong to one slice that lives through the call.
    let changed = unsafe {
        libc::setgroups(groups.len(), groups.as_ptr()) == 0
            && libc::setgid(group) == 0
            && libc::setuid(user) == 0
    };
    if changed { Ok(()) } else { Err(std::io::Error::last_os_error()) }
}

fn text(file: &mut File) -> String {
    let mut bytes = Vec::new();
    file.rewind().expect("a file seeks");
    file.read_to_end(&mut bytes).expect("a file reads");
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Lists where the processes of a group wait in the kernel.
fn waits_where(group: u32) -> String {
    let list = "ps -eo pgid,pid,stat,wchan:32,args | awk -v group=\"$1\" '$1 == group'";
    match Command::new("sh").args(["-c", list, "sh", &group.to_string()]).output() {
        Ok(output) => String::from_utf8_lossy(&output.stdout).into_owned(),
        Err(error) => error.to_string(),
    }
}

impl std::fmt::Display for Ended {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}\n{}\n-- output:\n{}-- error:\n{}", self.line, self.status, self.out, self.err)
    }
}
