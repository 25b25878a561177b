//! The output of the demo: on a terminal, pictures replace each other; otherwise each picture is printed once.

use std::io::{IsTerminal, Write};

use anstyle::Style;

/// The size of a terminal on which every picture fits.
const COLUMNS: usize = 80;
const ROWS: u16 = 24;

/// Standard output.
#[derive(Debug)]
pub(crate) struct Screen {
    moves: bool,
    /// The number of lines of the last picture, which the next one replaces.
    drawn: usize,
}

impl Screen {
    /// Standard output. Pictures are animated only on a terminal that is large enough, and without `plain`.
    pub(crate) fn new(plain: bool) -> Self {
        let fits = terminal_size::terminal_size()
            .is_some_and(|(width, height)| usize::from(width.0) >= COLUMNS && height.0 >= ROWS);
        Self { moves: !plain && fits && std::io::stdout().is_terminal(), drawn: 0 }
    }

    /// Replaces the last picture, if pictures are animated.
    pub(crate) fn draw(&mut self, picture: &str) {
        if self.moves {
            self.replace(picture);
        }
    }

    /// Draws a picture that is not replaced.
    pub(crate) fn leave(&mut self, picture: &str) {
        self.replace(picture);
        self.drawn = 0;
    }

    /// Prints the sentence that begins a part.
    pub(crate) fn heading(&mut self, sentence: &str) {
        for line in sentence.lines() {
            self.leave(&(styled(Style::new().bold(), line) + "\n"));
        }
        self.leave("\n");
    }

    fn replace(&mut self, picture: &str) {
        if self.drawn > 0 {
            // Moves to the first line of the last picture. Each line is cleared behind its text, so that nothing
            // flickers.
            anstream::print!("\x1b[{}F", self.drawn);
        }
        let text = if self.moves {
            picture.replace('\n', "\x1b[K\n") + "\x1b[J"
        } else {
            picture.to_owned()
        };
        anstream::print!("{text}");
        // The reader may have closed the pipe; the end of the demo reports that.
        std::io::stdout().flush().ok();
        self.drawn = picture.lines().count();
    }
}

/// `text` with the style `style`.
pub(crate) fn styled(style: Style, text: impl std::fmt::Display) -> String {
    format!("{style}{text}{style:#}")
}
