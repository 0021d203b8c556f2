//! `phalanx doctor`: prints the verdict and the findings of `GET /v1/doctor`.

use std::io::{self, Write as _};
use std::process::ExitCode;

use clap::Args;
use phalanx_answers::doctor::{DoctorReport, Finding};
use serde_json::json;

use crate::cli::ask::{Failure, Node, Report};
use crate::cli::client::NodeUrl;
use crate::cli::output;

const EXIT_FINDINGS: u8 = 3;

#[derive(Debug, Args)]
#[command(
    after_help = "Exit codes: 0 no findings, 1 failed or refused, 2 wrong arguments, 3 findings."
)]
pub(crate) struct Arguments {
    /// Print the verdict and the findings as JSON
    #[arg(long)]
    json: bool,
    /// Leave out the findings with this code; may be repeated
    #[arg(long, value_name = "CODE", value_delimiter = ',')]
    ignore: Vec<String>,
    #[command(flatten)]
    node: NodeUrl,
}

impl Arguments {
    pub(crate) fn run(self) -> ExitCode {
        let node = Node::new(&self.node.url, self.json);
        node.finish(self.ask(&node))
    }

    fn ask(&self, node: &Node<'_>) -> Result<Report, Failure> {
        let mut report = loop {
            let report = node.get::<DoctorReport>("/v1/doctor")?.value;
            if !report.searching {
                break report;
            }
            writeln!(io::stderr(), "phalanx: still searching the logs and claims").ok();
        };
        let all = report.findings.len();
        report.findings.retain(|it| !self.ignore.contains(&it.code));
        let text = render_verdict(&report) + &render(&report.findings, all - report.findings.len());
        let json = format!("{:#}", json!(report));
        Ok(Report::new(text, json).exit_if(!report.findings.is_empty(), EXIT_FINDINGS))
    }
}

/// Renders the verdict, with those of its reasons that are not findings.
fn render_verdict(report: &DoctorReport) -> String {
    let mut text = format!("verdict: {}\n", report.verdict.name());
    for reason in &report.reasons {
        if !report
            .findings
            .iter()
            .any(|it| it.code == reason.found.code)
        {
            text += &format!("  {}\n", headline(&reason.found));
        }
    }
    text + "\n"
}

fn headline(finding: &Finding) -> String {
    let nodes: Vec<String> = finding.nodes.iter().map(u64::to_string).collect();
    let place = match nodes.as_slice() {
        [] => String::new(),
        [node] => format!(" (node {node})"),
        nodes => format!(" (nodes {})", nodes.join(", ")),
    };
    output::printable(&format!("{}{place}: {}", finding.code, finding.detail))
}

fn render(findings: &[Finding], ignored: usize) -> String {
    let mut text = String::new();
    for finding in findings {
        let remedy = output::printable(&finding.remedy);
        text += &format!("{}\n  {remedy}\n\n", headline(finding));
    }
    text += &match findings.len() {
        0 => "no findings".to_owned(),
        1 => "1 finding".to_owned(),
        count => format!("{count} findings"),
    };
    if ignored > 0 {
        text += &format!(", {ignored} ignored");
    }
    text + "\n"
}
