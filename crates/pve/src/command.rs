//! Runs a command of the node without a shell, with a timeout, with its own process group and environment, and with
//! limited output.
//!
//! This module does not interpret the result: see [`super::error`].

use std::fmt;
use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

/// The size limit of the stored stdout. `/cluster/resources` has about 400 bytes per guest, so 10,000 guests fit.
const STDOUT_MAX: usize = 4 << 20;

const STDERR_MAX: usize = 64 << 10;

/// The time that a process group has to end after SIGTERM, and again after SIGKILL. After that it is left running: a
/// process that waits for pmxcfs may not react to any signal (pmxcfs: dfsm.c: dfsm_send_message_sync).
const GRACE: Duration = Duration::from_secs(2);

/// The time for which output is still read after the command has ended, if a remaining child process keeps the pipe
/// open.
const DRAIN_WITHIN: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Termination {
    Exited(i32),
    /// Another process ended the command with this signal.
    Signalled(i32),
    /// The command did not end within its timeout, and its process group was killed. Its effects are unknown.
    TimedOut,
    SpawnFailed(String),
    /// The command was started, but the kernel did not return its exit status. Its effects are unknown.
    WaitFailed(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandOutput {
    pub argv: Vec<String>,
    pub ended: Termination,
    /// The stdout of the command, at most 4 MiB.
    pub stdout: String,
    /// The stderr of the command, at most 64 KiB.
    pub stderr: String,
    pub elapsed: Duration,
}

impl CommandOutput {
    /// The command as typed in a shell: the program's name without its directory, and the arguments.
    pub fn command_line(&self) -> String {
        CommandLine(&self.argv).to_string()
    }
}

/// Formats an argument vector as typed in a shell.
struct CommandLine<'a>(&'a [String]);

impl fmt::Display for CommandLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, word) in self.0.iter().enumerate() {
            match Path::new(word).file_name().and_then(|name| name.to_str()) {
                Some(name) if position == 0 => f.write_str(name)?,
                _ if position == 0 => f.write_str(word)?,
                // A digest has no meaning for the reader.
                _ if word == "--digest" => {}
                _ if self.0[position - 1] == "--digest" => {}
                _ => write!(f, " {word}")?,
            }
        }
        Ok(())
    }
}

/// Runs `program` with `args` and waits for its end. After `limit`, the whole process group gets SIGTERM, and two
/// seconds later SIGKILL.
///
/// The caller must await this future to its end. If it is dropped, the command continues, but ends with SIGPIPE at its
/// next output.
pub async fn run(program: &Path, args: &[String], limit: Duration) -> CommandOutput {
    start(program, args, Ok(Stdio::null()), &[], sleep(limit)).await
}

/// As [`run`], with `input` as the program's standard input.
pub async fn feed(program: &Path, args: &[String], input: &[u8], limit: Duration) -> CommandOutput {
    start(program, args, Ok(Stdio::piped()), input, sleep(limit)).await
}

/// As [`run`], with `marker` as the program's standard input, so that the file stays open while the program runs. If
/// `marker` is an error, the program is not started. The end of `stop` ends the program as the time limit does.
pub async fn run_holding(
    program: &Path,
    args: &[String],
    marker: io::Result<File>,
    limit: Duration,
    stop: impl Future<Output = ()>,
) -> CommandOutput {
    let limit = async {
        let _ = timeout(limit, stop).await;
    };
    start(program, args, marker.map(Stdio::from), &[], limit).await
}

async fn start(
    program: &Path,
    args: &[String],
    stdin: io::Result<Stdio>,
    input: &[u8],
    limit: impl Future<Output = ()>,
) -> CommandOutput {
    let started = Instant::now();
    let mut stdout = Capture::new(STDOUT_MAX);
    let mut stderr = Capture::new(STDERR_MAX);
    let ended = match stdin.and_then(|stdin| spawn(program, args, stdin)) {
        Ok(mut child) => wait(&mut child, input, &mut stdout, &mut stderr, limit).await,
        Err(error) => Termination::SpawnFailed(error.to_string()),
    };
    let program = program.to_string_lossy().into_owned();
    CommandOutput {
        argv: std::iter::once(program).chain(args.iter().cloned()).collect(),
        ended,
        stdout: stdout.text(),
        stderr: stderr.text(),
        elapsed: started.elapsed(),
    }
}

fn spawn(program: &Path, args: &[String], stdin: Stdio) -> io::Result<Child> {
    Command::from(prepared(program, args))
        .stdin(stdin)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
}

/// Builds the command with its own environment and process group.
pub(super) fn prepared(program: &Path, args: &[String]) -> std::process::Command {
    let mut command = std::process::Command::new(program);
    command
        .args(args)
        .env_clear()
        .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
        // Perl warns on stderr about a missing locale. This locale always exists.
        .env("LC_ALL", "C.UTF-8")
        .env("HOME", "/root")
        .current_dir("/")
        .process_group(0);
    command
}

/// Waits for the end of `child`. Meanwhile writes its input and reads stdout and stderr.
async fn wait(
    child: &mut Child,
    input: &[u8],
    stdout: &mut Capture,
    stderr: &mut Capture,
    limit: impl Future<Output = ()>,
) -> Termination {
    let out = child.stdout.take();
    let err = child.stderr.take();
    let stdin = child.stdin.take();
    let writing = async {
        if let Some(mut stdin) = stdin {
            // A program may end without reading all its input. Its exit code shows whether that is an error.
            let _ = stdin.write_all(input).await;
        }
    };
    let reading = async { tokio::join!(stdout.fill(out), stderr.fill(err), writing) };
    tokio::pin!(reading);

    // Wait for the exit, not for the end of the pipes: a process that the command left behind can keep them open.
    let mut read = false;
    let to_the_end = async {
        let status = loop {
            tokio::select! {
                status = child.wait() => break status,
                _ = &mut reading, if !read => read = true,
            }
        };
        if !read {
            let _ = timeout(DRAIN_WITHIN, &mut reading).await;
        }
        status
    };

    let status = tokio::select! {
        biased;
        status = to_the_end => Some(status),
        () = limit => None,
    };
    match status {
        Some(Ok(status)) => ended(status),
        Some(Err(error)) => Termination::WaitFailed(error.to_string()),
        None => {
            kill_group(child).await;
            if !read {
                let _ = timeout(DRAIN_WITHIN, &mut reading).await;
            }
            Termination::TimedOut
        }
    }
}

fn ended(status: std::process::ExitStatus) -> Termination {
    use std::os::unix::process::ExitStatusExt;
    match (status.code(), status.signal()) {
        (Some(code), _) => Termination::Exited(code),
        (None, signal) => Termination::Signalled(signal.unwrap_or(0)),
    }
}

/// Ends the process group of `child` with SIGTERM, then with SIGKILL.
async fn kill_group(child: &mut Child) {
    // The child leads its own process group, so the group's ID is the child's process ID.
    let Some(group) = child.id().and_then(|id| i32::try_from(id).ok()).map(Pid::from_raw) else {
        return;
    };
    // Either signal fails if the group has already ended.
    let _ = killpg(group, Signal::SIGTERM);
    let _ = timeout(GRACE, child.wait()).await;
    let _ = killpg(group, Signal::SIGKILL);
    let _ = timeout(GRACE, child.wait()).await;
}

/// The beginning of an output, up to a size limit. The rest is read and dropped, so that the writer never blocks.
struct Capture {
    bytes: Vec<u8>,
    max: usize,
}

impl Capture {
    fn new(max: usize) -> Self {
        Self { bytes: Vec::new(), max }
    }

    async fn fill(&mut self, pipe: Option<impl AsyncRead + Unpin>) {
        let Some(mut pipe) = pipe else { return };
        let mut chunk = vec![0; 8192];
        // A read error counts as the end of the output.
        while let Ok(n @ 1..) = pipe.read(&mut chunk).await {
            let capacity = self.max - self.bytes.len();
            self.bytes.extend_from_slice(&chunk[..n.min(capacity)]);
        }
    }

    fn text(self) -> String {
        String::from_utf8_lossy(&self.bytes).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(60);
    /// Long enough for the shell to start and to print its process ID, also on a busy machine.
    const SHORT: Duration = Duration::from_secs(5);

    async fn sh(script: &str, limit: Duration) -> CommandOutput {
        let args = ["-c".to_owned(), script.to_owned()];
        run(Path::new("/bin/sh"), &args, limit).await
    }

    #[tokio::test]
    async fn the_exit_code_and_both_outputs_come_back() {
        let done = sh("echo out; echo err >&2; exit 4", LONG).await;
        assert_eq!(done.ended, Termination::Exited(4));
        assert_eq!((done.stdout.as_str(), done.stderr.as_str()), ("out\n", "err\n"));
        assert_eq!(done.argv[..2], ["/bin/sh", "-c"]);
        assert!(done.command_line().starts_with("sh -c "));
    }

    #[tokio::test]
    async fn a_command_that_closes_its_outputs_and_hangs_times_out() {
        let done = sh("exec sleep 600 >/dev/null 2>&1", SHORT).await;
        assert_eq!(done.ended, Termination::TimedOut);
    }

    #[tokio::test]
    async fn a_signal_from_elsewhere_is_not_an_exit_code() {
        let done = sh("kill -9 $$", LONG).await;
        assert_eq!(done.ended, Termination::Signalled(9));
    }

    #[tokio::test]
    async fn a_program_that_is_not_there_is_named() {
        let done = run(Path::new("/no/such/qm"), &["set".to_owned()], LONG).await;
        assert!(matches!(done.ended, Termination::SpawnFailed(_)), "{done:?}");
        assert_eq!(done.command_line(), "qm set");
    }

    #[tokio::test]
    async fn no_shell_sees_the_arguments() {
        let args = ["$HOME; echo `id`".to_owned(), "*".to_owned()];
        let done = run(Path::new("/bin/echo"), &args, LONG).await;
        assert_eq!(done.stdout, "$HOME; echo `id` *\n");
    }

    #[tokio::test]
    async fn the_environment_is_our_own_and_stdin_is_empty() {
        let done =
            sh("cat; env | grep -v '^PWD=\\|^_=\\|^SHLVL=\\|^OLDPWD=' | sort; pwd", LONG).await;
        assert_eq!(
            done.stdout,
            "HOME=/root\nLC_ALL=C.UTF-8\nPATH=/usr/sbin:/usr/bin:/sbin:/bin\n/\n"
        );
    }

    #[tokio::test]
    async fn output_beyond_the_bound_is_dropped_and_the_command_still_ends() {
        let done = sh("head -c 5000000 /dev/zero; head -c 100000 /dev/zero >&2", LONG).await;
        assert_eq!(done.ended, Termination::Exited(0));
        assert_eq!((done.stdout.len(), done.stderr.len()), (STDOUT_MAX, STDERR_MAX));
    }

    /// The running processes of the group `leader`, without zombies.
    fn alive(leader: &str) -> Vec<String> {
        let processes = std::fs::read_dir("/proc").unwrap().filter_map(|entry| {
            let stat = std::fs::read_to_string(entry.ok()?.path().join("stat")).ok()?;
            let mut fields = stat.rsplit_once(") ")?.1.split(' ');
            let (state, group) = (fields.next()?, fields.nth(1)?);
            (group == leader && state != "Z").then_some(stat.clone())
        });
        processes.collect()
    }

    /// A killed process needs some CPU time to end.
    async fn all_gone(leader: &str) {
        assert!(leader.parse::<u32>().is_ok(), "{leader:?}");
        let gone = async {
            while !alive(leader).is_empty() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(LONG, gone).await.expect("it still runs");
    }

    #[tokio::test]
    async fn a_timeout_ends_the_whole_process_group_and_keeps_its_output() {
        let done = sh("echo $$; sleep 777 & sleep 777", SHORT).await;
        assert_eq!(done.ended, Termination::TimedOut);
        all_gone(done.stdout.trim()).await;
    }

    #[tokio::test]
    async fn a_command_that_ignores_sigterm_is_killed() {
        let done = sh("trap '' TERM; echo $$; while :; do sleep 1; done", SHORT).await;
        assert_eq!(done.ended, Termination::TimedOut);
        all_gone(done.stdout.trim()).await;
    }

    #[tokio::test]
    async fn a_process_left_behind_with_the_pipe_delays_nothing() {
        let done = sh("sleep 30 & echo $$", LONG).await;
        assert_eq!(done.ended, Termination::Exited(0));
        let leader: i32 = done.stdout.trim().parse().unwrap();
        assert_eq!(alive(done.stdout.trim()).len(), 1);
        killpg(Pid::from_raw(leader), Signal::SIGKILL).unwrap();
    }
}
