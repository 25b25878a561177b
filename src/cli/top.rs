//! `vm-autoscale top`: shows the VMs of the node on a full screen, until the user presses q.
//!
//! The command reads the same state as `status`, once a second, and keeps the need of the VMs for the sparklines. This
//! file has the keys and the loop; [`screen`] draws.

mod list;
mod screen;
mod trail;

use std::io::{self, IsTerminal};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event as TerminalEvent, KeyCode, KeyEvent, KeyModifiers};

use signal_hook::consts::SIGTERM;

use super::output::OutputFormat;
use super::status::{self, read_state};
use super::{CommandResult, Exit, explain};
use crate::diagnose::inactivity_reason;
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Event, Moment, VmId};
use vm_autoscale_record::{State, VmState};

use list::{List, SortKey};
use trail::NeedHistory;

/// The interval at which the state is read.
const EVERY: Duration = Duration::from_secs(1);

pub(super) fn run(layout: &Layout, format: OutputFormat) -> CommandResult {
    let at_terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
    if !at_terminal || format != OutputFormat::Text {
        return status::run(&status::Args::default(), layout, format);
    }
    let mut top = Top::new(read_state(layout)?);
    top.trail.add_samples(layout, &top.state);
    let mut terminal =
        ratatui::try_init().map_err(|e| format!("the terminal cannot be set up: {e}"))?;
    let watched = sigterm_flag().and_then(|end| watch(&mut terminal, layout, &mut top, &end));
    ratatui::restore();
    watched.map_err(|e| format!("the terminal failed: {e}"))?;
    let is_old = inactivity_reason(&top.state, clock::now()).is_some() || top.trouble.is_some();
    Ok(Exit::Done.or_attention(is_old))
}

/// A flag that SIGTERM sets, so that the terminal is restored before the process ends. SIGHUP ends the process at once,
/// because the terminal is gone.
fn sigterm_flag() -> io::Result<Arc<AtomicBool>> {
    let end = Arc::new(AtomicBool::new(false));
    signal_hook::flag::register(SIGTERM, Arc::clone(&end))?;
    Ok(end)
}

/// Draws and reads keys until the user quits or `end` is set.
fn watch(
    terminal: &mut DefaultTerminal,
    layout: &Layout,
    top: &mut Top,
    end: &AtomicBool,
) -> io::Result<()> {
    let mut read_at = Instant::now();
    while !end.load(Ordering::Relaxed) {
        let mut page = Page::default();
        terminal.draw(|frame| {
            page = screen::draw(top, clock::now(), frame.area(), frame.buffer_mut());
        })?;
        top.page = page;
        if event::poll(EVERY.saturating_sub(read_at.elapsed()))?
            && let TerminalEvent::Key(key) = event::read()?
            && top.press(key) == Next::Quit
        {
            return Ok(());
        }
        if read_at.elapsed() >= EVERY {
            top.update_state(read_state(layout).map_err(|failure| failure.message));
            read_at = Instant::now();
        }
        top.read_changes(|vm| explain::changes_of(layout, vm));
    }
    Ok(())
}

/// The action of the loop after a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    Continue,
    Quit,
}

/// The content of the screen.
struct Top {
    state: State,
    /// The reason why the last read of the state failed, if it did. The screen then shows the previous state.
    trouble: Option<String>,
    trail: NeedHistory,
    /// The filter and the order of the list.
    list: List,
    /// The selected VM, which may no longer be in the list.
    selected: Option<VmId>,
    /// Whether the explanation of the selected VM is shown.
    open: bool,
    /// The position in the explanation.
    page: Page,
    /// Whether the help is shown instead of the list.
    help: bool,
    /// The last changes of the explained VM, and the key for which they were read.
    changes: (Option<ChangesKey>, Vec<Event>),
}

/// The part of an explanation that is on the screen, in lines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Page {
    /// The whole explanation.
    lines: u16,
    /// The lines above the screen.
    above: u16,
    /// The lines on the screen.
    shown: u16,
}

impl Page {
    /// The value of `above` after a page down or up. The last page is full.
    fn offset_after_paging(self, down: bool) -> u16 {
        let page = self.shown.saturating_sub(1).max(1);
        if down {
            (self.above + page).min(self.lines.saturating_sub(self.shown))
        } else {
            self.above.saturating_sub(page)
        }
    }

    fn is_at_end(self) -> bool {
        self.above + self.shown >= self.lines
    }
}

/// A VM and the time of its last change. The list of changes is read again when one of them differs.
type ChangesKey = (VmId, Option<Moment>);

impl Top {
    fn new(state: State) -> Self {
        let mut trail = NeedHistory::default();
        trail.add(&state);
        Self {
            selected: state.vms.first().map(|vm| vm.vmid),
            state,
            trouble: None,
            trail,
            list: List::default(),
            open: false,
            page: Page::default(),
            help: false,
            changes: (None, Vec::new()),
        }
    }

    fn update_state(&mut self, read: Result<State, String>) {
        match read {
            Ok(state) => {
                self.trail.add(&state);
                self.state = state;
                self.trouble = None;
            }
            Err(why) => self.trouble = Some(why),
        }
    }

    fn press(&mut self, key: KeyEvent) -> Next {
        if key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL) {
            return Next::Quit;
        }
        if self.list.is_typing() {
            self.list.press(key.code);
            return Next::Continue;
        }
        match key.code {
            KeyCode::Char('q') => return Next::Quit,
            KeyCode::Char('?' | 'h') => self.help = !self.help,
            KeyCode::Char('/') => self.list.type_filter(),
            KeyCode::Char('N') => self.list.order = SortKey::Number,
            KeyCode::Char('P') => self.list.order = SortKey::Cpu,
            KeyCode::Char('M') => self.list.order = SortKey::Memory,
            KeyCode::Char('T') => self.list.order = SortKey::Changed,
            KeyCode::Down | KeyCode::Char('j') => self.select(|at, last| (at + 1).min(last)),
            KeyCode::Up | KeyCode::Char('k') => self.select(|at, _| at.saturating_sub(1)),
            KeyCode::Home => self.select(|_, _| 0),
            KeyCode::End => self.select(|_, last| last),
            KeyCode::PageDown | KeyCode::Char(' ') => {
                self.page.above = self.page.offset_after_paging(true)
            }
            KeyCode::PageUp => self.page.above = self.page.offset_after_paging(false),
            KeyCode::Enter => self.next_page(),
            KeyCode::Esc => self.go_back(),
            _ => {}
        }
        Next::Continue
    }

    /// Opens the explanation of the selected VM, shows its next page, or closes it after the last page.
    fn next_page(&mut self) {
        if self.open && !self.page.is_at_end() {
            self.page.above = self.page.offset_after_paging(true);
        } else {
            self.open = !self.open;
            self.page = Page::default();
        }
    }

    /// Closes the help; if it is not open, the explanation; if neither is open, removes the filter.
    fn go_back(&mut self) {
        if self.help {
            self.help = false;
        } else if self.open {
            self.open = false;
        } else {
            self.list.show_all();
        }
    }

    fn vms(&self) -> Vec<&VmState> {
        self.list.listed(status::own_guests(&self.state))
    }

    /// The selected VM; the first VM if the selected one is gone.
    fn vm(&self) -> Option<&VmState> {
        self.vms().get(self.row()).copied()
    }

    /// The row of the selected VM; the first if it is gone.
    fn row(&self) -> usize {
        let vms = self.vms();
        let row = vms.iter().position(|vm| Some(vm.vmid) == self.selected);
        row.unwrap_or(0)
    }

    /// Moves the selection, by its row and the last row.
    fn select(&mut self, to: impl Fn(usize, usize) -> usize) {
        let vms = self.vms();
        let row = to(self.row(), vms.len().saturating_sub(1));
        self.selected = vms.get(row).map(|vm| vm.vmid);
        self.page = Page::default();
    }

    /// Reads the last changes of the explained VM if there may be new ones. If the history cannot be read, no changes
    /// are shown; `explain` shows why.
    fn read_changes(&mut self, changes_of: impl Fn(&VmState) -> io::Result<Vec<Event>>) {
        if !self.open {
            return;
        }
        let Some(vm) = self.vm() else {
            return;
        };
        let last = [&vm.cpu.last, &vm.memory.last].into_iter().flatten();
        let key = (vm.vmid, last.map(|done| done.at).max());
        if self.changes.0 != Some(key) {
            self.changes = (Some(key), changes_of(vm).unwrap_or_default());
        }
    }
}

#[cfg(test)]
mod tests;
