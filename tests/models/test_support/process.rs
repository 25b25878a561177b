//! Runs the agent and the commands with a time limit, and the daemon in the background.

use std::fs;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command as Process, ExitStatus, Stdio};
use std::time::Duration;
use std::time::Instant;

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, Uid};

use super::{PATIENCE, POLL_INTERVAL, eventually, pause};

/// The result of a command.
#[derive(Debug, Clone)]
pub struct Run {
    /// The exit code; `None` if a signal ended the command.
    pub code: Option<i32>,
    /// The stdout.
    pub stdout: String,
    /// The stderr.
    pub stderr: String,
}

impl Run {
    /// Runs `process` and waits for its end.
    #[track_caller]
    pub fn execute(mut process: Process, name: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let file = |stream: &str| fs::File::create(dir.path().join(stream)).unwrap();
        let mut child = process
            .stdin(Stdio::null())
            .stdout(file("stdout"))
            .stderr(file("stderr"))
            .spawn()
            .unwrap_or_else(|error| panic!("{name}: {error}"));
        let status = wait(&mut child).unwrap_or_else(|| panic!("{name} did not end: {process:?}"));
        let text = |stream: &str| {
            let bytes = fs::read(dir.path().join(stream)).unwrap();
            String::from_utf8_lossy(&bytes).into_owned()
        };
        Self { code: status.code(), stdout: text("stdout"), stderr: text("stderr") }
    }

    /// Checks that the command succeeded.
    #[track_caller]
    pub fn succeeded(self) -> Self {
        assert_eq!(self.code, Some(0), "{self:?}");
        self
    }

    /// The stdout as JSON.
    #[track_caller]
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

/// Waits for the end of `child`, and kills it after the time limit.
fn wait(child: &mut Child) -> Option<ExitStatus> {
    let until = Instant::now() + PATIENCE;
    while Instant::now() < until {
        if let Some(status) = child.try_wait().unwrap() {
            return Some(status);
        }
        pause(POLL_INTERVAL);
    }
    child.kill().ok();
    child.wait().ok();
    None
}

/// A process for `program` that ends with the test's thread, also if the test is killed. It runs without root's
/// capability to override file permissions, because a read-only /etc/pve also refuses root on a real node.
pub(super) fn bound(program: &Path) -> Process {
    let mut process = Process::new("setpriv");
    // Cargo sets TZ, but the agent does not pass its environment on to the commands that it starts.
    process.arg("--pdeathsig=KILL").env_remove("TZ");
    if Uid::effective().is_root() {
        process.arg("--bounding-set=-dac_override,-dac_read_search");
    }
    process.arg("--").arg(program);
    process
}

/// The agent's daemon in the background. It ends when it is dropped.
#[derive(Debug)]
pub struct Daemon {
    child: Child,
    root: PathBuf,
    log: PathBuf,
}

impl Daemon {
    /// Starts `process` without waiting.
    pub fn start(mut process: Process, root: &Path) -> Self {
        let log = root.join("var/lib/pve-sim/agent.log");
        let output = fs::File::options().create(true).append(true).open(&log).unwrap();
        let child = process
            .stdin(Stdio::null())
            .stdout(output.try_clone().unwrap())
            .stderr(output)
            .spawn()
            .unwrap();
        Self { child, root: root.to_owned(), log }
    }

    /// The process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Kills the child processes, such as a `qm` that hangs.
    pub fn kill_commands(&self) {
        let parent = format!("\nPPid:\t{}\n", self.pid());
        for process in fs::read_dir("/proc").unwrap().flatten() {
            let status = fs::read_to_string(process.path().join("status"));
            if status.is_ok_and(|status| status.contains(&parent)) {
                let pid = process.file_name().to_string_lossy().parse().unwrap();
                // The process can have ended meanwhile.
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }
        }
    }

    /// A size from the `status` of the process in proc(5), such as `VmRSS`.
    pub fn memory_kib(&self, key: &str) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid())).unwrap();
        let line = status.lines().find(|line| line.starts_with(key)).unwrap();
        line.split_whitespace().nth(1).unwrap().parse().unwrap()
    }

    /// The log up to now.
    pub fn log(&self) -> String {
        super::settle::log(&self.root);
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Waits until the log contains `text`. The agent's log is written by a separate thread, possibly after the answer
    /// to a command.
    #[track_caller]
    pub fn says(&self, text: &str) {
        eventually(&format!("the log says {text:?}"), || self.log().contains(text));
    }

    /// The state as `status` gets it: from the socket, or else from the file. `None` before the first decision.
    pub fn state(&self) -> Option<serde_json::Value> {
        self.get("node").or_else(|| self.state_file())
    }

    /// The data that the API answers for `route`; `None` if the request fails.
    pub fn get(&self, route: &str) -> Option<serde_json::Value> {
        // Tests ask in loops, and each answer costs the agent CPU time.
        pause(Duration::from_millis(60));
        self.ask("GET", route, "", Duration::from_secs(5))
    }

    /// Sends a command to the API, and checks that it succeeded.
    #[track_caller]
    pub fn post(&self, route: &str, body: &serde_json::Value) {
        let answer = self.ask("POST", route, &body.to_string(), PATIENCE);
        assert!(answer.is_some(), "POST {route} failed for {body}");
    }

    fn ask(
        &self,
        method: &str,
        route: &str,
        body: &str,
        time_limit: Duration,
    ) -> Option<serde_json::Value> {
        let mut stream = UnixStream::connect(self.root.join("run/vm-autoscale/api.sock")).ok()?;
        // A stopped agent accepts connections and does not answer.
        stream.set_read_timeout(Some(time_limit)).unwrap();
        let length = body.len();
        let request = format!(
            "{method} /api/v1/{route} HTTP/1.1\r\nHost: h\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes()).ok()?;
        let answer = std::io::read_to_string(stream).ok()?;
        let (_, body) = answer.strip_prefix("HTTP/1.1 200")?.split_once("\r\n\r\n")?;
        let mut body: serde_json::Value = serde_json::from_str(body).ok()?;
        Some(body.get_mut("data").expect("the data").take())
    }

    /// The state file, which the agent writes every five seconds; `None` before the first one.
    pub fn state_file(&self) -> Option<serde_json::Value> {
        let text = fs::read_to_string(self.root.join("run/vm-autoscale/state.json")).ok()?;
        Some(serde_json::from_str(&text).unwrap())
    }

    /// Waits until `is_so` returns true for the state.
    #[track_caller]
    pub fn eventually(&self, what: &str, is_so: impl Fn(&serde_json::Value) -> bool) {
        eventually(what, || self.state().is_some_and(|state| is_so(&state)));
    }

    /// Waits for `count` further decisions. A test in which nothing may happen thus gives the agent its chances also on a busy machine.
    #[track_caller]
    pub fn await_decisions(&self, count: usize) {
        for _ in 0..count {
            let last = self.state().map(|state| state["at"].clone());
            self.eventually("the next decision", |state| Some(&state["at"]) != last.as_ref());
        }
    }

    /// Sends a signal to the daemon.
    pub fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.pid() as i32), signal).unwrap();
    }

    /// Whether the daemon is running.
    pub fn is_alive(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    /// Stops the daemon with SIGTERM and waits for its end.
    #[track_caller]
    pub fn stop(mut self) -> ExitStatus {
        self.signal(Signal::SIGTERM);
        wait(&mut self.child).unwrap_or_else(|| panic!("the daemon did not end: {}", self.log()))
    }

    /// Kills the daemon, as in a crash.
    pub fn crash(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if self.is_alive() {
            self.child.kill().ok();
            self.child.wait().ok();
        }
        if std::thread::panicking() {
            eprintln!("the daemon wrote:\n{}", self.log());
        }
    }
}
