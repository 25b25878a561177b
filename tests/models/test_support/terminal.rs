//! A real shell in a tmux terminal, for tests of what users see and type.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command as Process;

use super::{Run, eventually};

/// The shell's prompt.
const PROMPT: &str = "READY>";

/// A shell in a terminal, with the completions that the package installs. It ends when it is dropped.
#[derive(Debug)]
pub struct Terminal {
    home: tempfile::TempDir,
}

impl Terminal {
    /// Opens a terminal with this number of columns and lines.
    pub fn open(shell: &str, (width, height): (u16, u16)) -> Self {
        let home = tempfile::tempdir().unwrap();
        let scripts = super::repository().join("completions");
        let scripts = scripts.display();
        let write = |name: &str, text: &str| {
            let path = home.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        write(
            ".inputrc",
            "set show-all-if-ambiguous on\nset page-completions off\nset bell-style none\n",
        );
        write(".bashrc", &format!("PS1='{PROMPT} '\nsource {scripts}/vm-autoscale.bash\n"));
        write(
            ".zshrc",
            &format!(
                "PROMPT='{PROMPT} '\nfpath=({scripts} $fpath)\nautoload -Uz compinit\ncompinit -u\n"
            ),
        );
        write(
            ".config/fish/config.fish",
            &format!(
                "set -g fish_greeting\nset -g fish_autosuggestion_enabled 0\n\
                 function fish_prompt; echo -n '{PROMPT} '; end\nsource {scripts}/vm-autoscale.fish\n"
            ),
        );
        // Without these directories, fish starts a process that fills them and outlives the shell.
        for data in [".local/share", ".cache"] {
            fs::create_dir_all(home.path().join(data).join("fish/generated_completions")).unwrap();
        }
        let binary = super::programs::agent();
        let path = format!("{}:/usr/bin:/bin", binary.parent().unwrap().display());
        let terminal = Self { home };
        let home = terminal.home.path().display();
        let start = format!(
            "env -i HOME={home} ZDOTDIR={home} PATH={path} TERM=screen LANG=C.UTF-8 {shell} -i"
        );
        let (width, height) = (width.to_string(), height.to_string());
        let size = ["-x", &width, "-y", &height];
        terminal.tmux(&[&["new-session", "-d"], &size[..], &[&start]].concat());
        terminal.is_ready();
        terminal
    }

    /// The home directory of the shell.
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    fn socket(&self) -> PathBuf {
        self.home.path().join("tmux")
    }

    /// Runs a tmux command.
    pub fn tmux(&self, args: &[&str]) -> String {
        let mut tmux = Process::new("tmux");
        tmux.env_remove("TMUX").args(["-f", "/dev/null", "-S"]);
        tmux.arg(self.socket()).args(args);
        Run::execute(tmux, "tmux").succeeded().stdout
    }

    /// The text on the terminal. Lines that the terminal has wrapped are joined.
    pub fn screen(&self) -> String {
        self.tmux(&["capture-pane", "-p", "-J"])
    }

    /// The text after the last prompt.
    fn line(&self) -> String {
        let screen = self.screen();
        let mut lines = screen.lines().filter_map(|line| line.strip_prefix(PROMPT));
        lines.next_back().unwrap_or_default().trim().to_owned()
    }

    fn is_ready(&self) {
        eventually("the shell waits for input", || self.screen().trim() == PROMPT);
    }

    /// Removes the typed text and clears the screen. A shell that is still drawing a list may use the first key for
    /// that list, so the keys are repeated.
    pub fn clear(&self) {
        eventually("the command line is empty", || {
            self.tmux(&["send-keys", "C-c"]);
            self.tmux(&["send-keys", "C-l"]);
            self.screen().trim() == PROMPT
        });
    }

    /// Runs `command` and returns its output, with the prompt and the command in the first line. Lines that the
    /// terminal has wrapped are joined.
    pub fn run(&self, command: &str) -> String {
        self.clear();
        self.tmux(&["clear-history"]);
        self.tmux(&["send-keys", "-l", command]);
        self.tmux(&["send-keys", "Enter"]);
        let mut printed = String::new();
        eventually(command, || {
            printed = self.tmux(&["capture-pane", "-p", "-J", "-S", "-"]);
            // A prompt without the command above it is from before the command.
            let mut lines = printed.trim_end().lines();
            lines.next_back() == Some(PROMPT) && lines.any(|line| line.contains(command))
        });
        let lines = printed.trim_end().lines().map(str::trim_end);
        let lines: Vec<&str> = lines.filter(|line| *line != PROMPT).collect();
        lines.join("\n") + "\n"
    }

    fn press_tab_after(&self, typed: &str) {
        self.clear();
        self.tmux(&["send-keys", "-l", typed]);
        eventually(typed, || self.line() == typed.trim());
        self.tmux(&["send-keys", "Tab"]);
    }

    /// Checks that Tab after `typed` shows each of `words`.
    pub fn offers<W: Into<String>>(&self, typed: &str, words: impl IntoIterator<Item = W>) {
        let words: BTreeSet<String> = words.into_iter().map(Into::into).collect();
        self.press_tab_after(typed);
        // fish shows a long list completely only after the second Tab.
        self.tmux(&["send-keys", "Tab"]);
        let missing = || {
            let screen = self.screen();
            let shown: BTreeSet<&str> = screen.split_whitespace().collect();
            let missing = words.iter().filter(|word| !shown.contains(word.as_str()));
            missing.cloned().collect::<Vec<_>>()
        };
        eventually(&format!("{typed:?} offers {words:?}"), || missing().is_empty());
    }

    /// Checks that Tab after `typed` changes the line to `whole`.
    pub fn completes(&self, typed: &str, whole: &str) {
        self.press_tab_after(typed);
        eventually(&format!("{typed:?} becomes {whole:?}"), || self.line() == whole);
    }

    /// The line after Tab was pressed behind `typed`.
    pub fn after_tab(&self, typed: &str) -> String {
        self.press_tab_after(typed);
        // A typed character appears only after the shell has processed the Tab.
        self.tmux(&["send-keys", "-l", "#"]);
        eventually("the shell goes on", || self.line().ends_with('#'));
        let line = self.line();
        line.trim_end_matches('#').trim_end().to_owned()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // tmux does not wait for the shell, which writes its history into the home directory when it ends.
        let shell = self.tmux(&["display-message", "-p", "#{pane_pid}"]);
        self.tmux(&["kill-server"]);
        let command = format!("/proc/{}/cmdline", shell.trim());
        eventually("the shell has ended", || fs::read(&command).unwrap_or_default().is_empty());
    }
}
