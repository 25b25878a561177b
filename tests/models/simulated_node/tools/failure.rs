//! The failure of a Proxmox VE command: the text on stderr, and the exit code.
//!
//! Proxmox VE ends with a Perl exception. The exit code is then the present `errno`, or 255, so only the recorded codes
//! are reliable. They are used here where they are known.

/// The exit code of `die` if `errno` is not set.
pub(crate) const DIE: u8 = 255;

/// The exit code of failures before the configuration was read. `errno` is then ENOENT, from loading modules.
pub(crate) const EARLY: u8 = 2;

/// The exit code if the VM's lock was not available. `errno` is then EINTR.
pub(crate) const INTERRUPTED: u8 = 4;

/// The reason why a command, or one of its options, failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// A single message.
    Died {
        /// The message without the line break of Perl's `die`.
        message: String,
        /// The exit code.
        code: u8,
    },
    /// A parameter exception of Proxmox VE. The command also prints its usage.
    BadRequest {
        /// The text after `400 `.
        headline: &'static str,
        /// The option and the message. A message from `die` ends with a line break.
        errors: Vec<(String, String)>,
        /// The exit code.
        code: u8,
    },
    /// A fault for a test ended the command. The output on stderr is complete.
    Injected(u8),
}

impl Failure {
    /// The failure of a `die`.
    pub(crate) fn died(message: impl Into<String>) -> Self {
        Self::Died { message: message.into(), code: DIE }
    }

    /// A parameter exception about one option, during the work.
    pub(crate) fn parameter(option: impl Into<String>, message: impl Into<String>) -> Self {
        Self::parameters(vec![(option.into(), message.into())], DIE)
    }

    /// A parameter exception about several options.
    pub(crate) fn parameters(errors: Vec<(String, String)>, code: u8) -> Self {
        Self::BadRequest { headline: "Parameter verification failed.", errors, code }
    }

    /// An invalid command line.
    pub(crate) fn unparsable(headline: &'static str) -> Self {
        Self::BadRequest { headline, errors: Vec::new(), code: EARLY }
    }

    /// The text in Perl, including the line break.
    pub(crate) fn text(&self) -> String {
        match self {
            Self::Died { message, .. } => format!("{message}\n"),
            Self::BadRequest { headline, errors, .. } => {
                let lines = errors.iter().map(|(option, message)| format!("{option}: {message}\n"));
                std::iter::once(format!("400 {headline}\n")).chain(lines).collect()
            }
            Self::Injected(_) => String::new(),
        }
    }

    /// The exit code.
    pub(crate) fn code(&self) -> u8 {
        match self {
            Self::Died { code, .. } | Self::BadRequest { code, .. } | Self::Injected(code) => *code,
        }
    }
}

/// The result of an action of Proxmox VE.
pub(crate) type Done<T> = Result<T, Failure>;
