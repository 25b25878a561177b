//! Prints the results of several nodes: the texts under a heading each, the data as one document.

use anstyle::Style;
use serde::Serialize;
use serde_json::{Number, Value, json};

use crate::cli::output::OutputFormat;
use crate::cli::{Exit, print, print_stderr, print_wrapped, show};
use vm_autoscale_model::NodeName;
use vm_autoscale_model::report::UnansweredNode;
use vm_autoscale_pve::ssh::RemoteOutput;

/// The output of a command that can span nodes.
#[derive(Debug, Serialize, schemars::JsonSchema)]
pub(in crate::cli) struct FromNodes<T> {
    #[serde(flatten)]
    data: T,
    /// The nodes whose part is missing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unanswered: Vec<UnansweredNode>,
}

/// The output of each node.
#[derive(Debug, Serialize, schemars::JsonSchema)]
pub(in crate::cli) struct ByNode<T> {
    /// The output by the name of the node.
    nodes: std::collections::BTreeMap<String, T>,
}

/// The way in which the data of the nodes become one document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    /// The document has the form that it has on one node.
    Merged,
    /// The document is a [`ByNode`].
    ByNode,
}

/// The results so far.
#[derive(Debug)]
pub(super) struct Answers {
    format: OutputFormat,
    shape: Shape,
    /// The data of the nodes; `Null` while no node has given any.
    data: Value,
    /// The messages that the key `failures` gets in addition to those of the nodes.
    failures: Vec<String>,
    unanswered: Vec<UnansweredNode>,
    has_text: bool,
    exit: Exit,
}

impl Answers {
    /// Begins with the `failures` of the selection itself.
    pub(super) fn new(format: OutputFormat, shape: Shape, failures: Vec<String>) -> Self {
        failures.iter().for_each(print_stderr);
        Self {
            format,
            shape,
            data: Value::Null,
            exit: if failures.is_empty() { Exit::Done } else { Exit::Failed },
            failures,
            unanswered: Vec::new(),
            has_text: false,
        }
    }

    /// The format that the nodes are asked for.
    pub(super) fn format_of_parts(&self) -> OutputFormat {
        match self.format {
            OutputFormat::Text => OutputFormat::Text,
            _ => OutputFormat::Json,
        }
    }

    /// Adds the result of `node`. A person sees it at once.
    pub(super) fn add(&mut self, node: NodeName, answer: &RemoteOutput) {
        self.exit = worse(self.exit, exit_of(answer));
        if self.format == OutputFormat::Text {
            self.print_section(&node, answer.stdout.trim_start_matches('\n'));
            print_messages(&node, answer);
            return;
        }
        print_messages(&node, answer);
        match answer.json::<Value>() {
            Ok(data) if self.shape == Shape::ByNode => {
                let nodes = [(node.to_string(), data)].into();
                merge(&mut self.data, json!(ByNode { nodes }));
            }
            Ok(data) => merge(&mut self.data, data),
            Err(why) => {
                let message = format!("node {node}: {why}");
                if answer.stderr.is_empty() {
                    print_stderr(&message);
                }
                self.failures.push(message);
                self.unanswered.push(UnansweredNode { node, why });
                self.exit = Exit::Failed;
            }
        }
    }

    fn print_section(&mut self, node: &NodeName, text: &str) {
        if !text.is_empty() {
            let separator = if self.has_text { "\n" } else { "" };
            let bold = Style::new().bold();
            let printed = match (self.shape, text.lines().count()) {
                (Shape::ByNode, 1) => print_wrapped(&format!("{bold}{node}{bold:#}: {text}")),
                _ => print(&format!("{separator}{bold}== {node} =={bold:#}\n{text}")),
            };
            self.has_text = true;
            self.exit = worse(self.exit, printed);
        }
    }

    /// Adds a node without an answer. `fails` is true for a command that was to change guests there.
    pub(super) fn add_unanswered(
        &mut self,
        node: NodeName,
        why: String,
        message: String,
        fails: bool,
    ) {
        print_stderr(&message);
        self.failures.push(message);
        self.unanswered.push(UnansweredNode { node, why });
        let exit = if fails { Exit::Failed } else { Exit::Attention };
        self.exit = worse(self.exit, exit);
    }

    /// Prints the document, if the format has one. Returns the worst exit code of all nodes.
    pub(super) fn finish(mut self) -> Exit {
        if let Some(Value::Array(failures)) = self.data.get_mut("failures") {
            failures.extend(self.failures.into_iter().map(Value::from));
        }
        let printed = match self.data {
            Value::Null if self.has_text => Exit::Done,
            // No node has given a result.
            Value::Null => return Exit::Failed,
            data @ Value::Object(_) => {
                let unanswered = self.unanswered;
                show(self.format, &FromNodes { data, unanswered }, String::new)
            }
            list => show(self.format, &list, String::new),
        };
        worse(self.exit, printed)
    }
}

/// Prints the result of the only node of a command as if the command had run here.
pub(super) fn print_whole(node: &NodeName, answer: &RemoteOutput) -> Exit {
    let printed = print(&answer.stdout);
    print_messages(node, answer);
    worse(exit_of(answer), printed)
}

/// Prints the standard error of `node`. Each message gets the name of the node, because it can say "this node".
fn print_messages(node: &NodeName, answer: &RemoteOutput) {
    let text = format!("\n{}", answer.stderr);
    let messages = text.split("\nvm-autoscale: ").map(str::trim_end);
    for message in messages.filter(|message| !message.is_empty()) {
        print_stderr(format_args!("{node}: {}", message.trim_start()));
    }
}

fn exit_of(answer: &RemoteOutput) -> Exit {
    match answer.code {
        0 => Exit::Done,
        3 => Exit::Attention,
        _ => Exit::Failed,
    }
}

fn worse(one: Exit, other: Exit) -> Exit {
    match (one, other) {
        (Exit::Done, exit) | (Exit::Attention, exit @ Exit::Failed) | (exit, _) => exit,
    }
}

/// Adds `part` to `all`: lists are joined, and numbers are added. Of other values, the first one stays.
fn merge(all: &mut Value, part: Value) {
    match (all, part) {
        (Value::Object(all), Value::Object(part)) => {
            for (key, value) in part {
                merge(all.entry(key).or_insert(Value::Null), value);
            }
        }
        (Value::Array(all), Value::Array(part)) => all.extend(part),
        (Value::Number(all), Value::Number(part)) => {
            if let Some(sum) = sum(all, &part) {
                *all = sum;
            }
        }
        (all @ Value::Null, part) => *all = part,
        _ => {}
    }
}

fn sum(one: &Number, other: &Number) -> Option<Number> {
    match one.as_i64().zip(other.as_i64()) {
        Some((one, other)) => Some(one.saturating_add(other).into()),
        None => Number::from_f64(one.as_f64()? + other.as_f64()?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_joined_and_totals_are_added() {
        let mut all = Value::Null;
        for part in [
            json!({ "guests": [101], "freed": 512, "totals": { "cores": 0.5 }, "done": true }),
            json!({ "guests": [201], "freed": -256, "totals": { "cores": 1 }, "notes": ["x"] }),
        ] {
            merge(&mut all, part);
        }
        let whole = json!({
            "guests": [101, 201], "freed": 256, "totals": { "cores": 1.5 }, "done": true, "notes": ["x"]
        });
        assert_eq!(all, whole);
    }

    #[test]
    fn a_failure_outweighs_attention() {
        let all = [Exit::Done, Exit::Attention, Exit::Failed];
        for (i, one) in all.into_iter().enumerate() {
            for (j, other) in all.into_iter().enumerate() {
                assert_eq!(worse(one, other), all[i.max(j)]);
            }
        }
    }
}
