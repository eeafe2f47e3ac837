//! `platform help`: searches the embedded docs and manages help requests to the platform team.

mod pages;
mod ranking;
#[cfg(test)]
mod tests;

use crate::friction;
use clap::{Args, Subcommand};
use cli_client::{Client, Global, parse, with_query};
use cli_output::failure::{Failure, Outcome, exit};
use cli_output::{Paint, Printer, amounts};
use coordinator_reports::friction::FrictionCause;
use platform_proto::http::{AskRequest, CloseRequest, HelpList, HelpView};
use ranking::Document;
use serde::Serialize;

const EXAMPLES: &str = "\
Examples:
  # search the docs; needs no network
  platform help \"how do I use two GPUs\"

  # read a section, or a whole page: run.md
  platform help run.md#wait

  # the help of a command
  platform help runs list

  # ask the platform team, about your last run
  platform help ask \"why does it fail?\"";

/// Maximum number of sections, and of commands, in the search results.
const MAX_RESULTS: usize = 3;
const MAX_EXCERPT_LINES: usize = 3;
const MAX_QUESTION_WORDS: usize = 200;

/// Arguments of `platform help`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Help {
    #[command(subcommand)]
    verb: Option<HelpCommand>,
    /// A question, a command, or a page of the docs
    #[arg(value_name = "QUESTION")]
    words: Vec<String>,
}

#[derive(Debug, Subcommand)]
enum HelpCommand {
    /// Ask the platform team, sharing your run's status and last log lines
    Ask {
        /// Your question
        #[arg(value_name = "QUESTION", required = true)]
        words: Vec<String>,
        /// Run to attach [default: your last]
        #[arg(long, value_name = "RUN", value_parser = parse::run_id)]
        run: Option<String>,
        /// Do not attach a run
        #[arg(long, conflicts_with = "run")]
        no_run: bool,
        /// Show the request without sending it
        #[arg(long)]
        dry_run: bool,
    },
    /// List your open help requests (administrators see everyone's)
    List {
        /// Include closed requests
        #[arg(long)]
        all: bool,
    },
    /// Show a help request with its run and answer
    Show {
        /// Request ID
        #[arg(value_name = "ID")]
        id: u64,
    },
    /// Close a help request and notify its author
    Close {
        /// Request ID
        #[arg(value_name = "ID")]
        id: u64,
        /// Answer to send to the author
        #[arg(long, value_name = "TEXT")]
        answer: Option<String>,
    },
}

/// Doc sections and commands that match a question, best match first.
#[derive(Debug, Serialize)]
struct SearchResults {
    sections: Vec<Excerpt>,
    commands: Vec<CommandSummary>,
}

#[derive(Debug, Serialize)]
struct Excerpt {
    /// Argument for `platform help` that prints the section.
    address: String,
    title: String,
    lines: Vec<&'static str>,
}

#[derive(Debug, Clone, Serialize)]
struct CommandSummary {
    command: String,
    about: String,
}

/// Answers a question, or runs one of the subcommands. `root` is the definition of the command line.
pub async fn run(
    global: &Global,
    printer: &Printer,
    args: Help,
    mut root: clap::Command,
) -> Outcome {
    if let Some(verb) = args.verb {
        return request(&global.client()?, printer, verb).await;
    }
    let question = args.words.join(" ");
    let words: Vec<&str> = question.split_whitespace().collect();
    if words.len() > MAX_QUESTION_WORDS {
        return Err(
            Failure::usage(format!("the question has {} words", words.len()))
                .allowed(format!("up to {MAX_QUESTION_WORDS}"))
                .hint("instead of a full log, paste only the line with the error"),
        );
    }
    root.build();
    let names = words.strip_prefix(&["platform"]).unwrap_or(&words);
    let print = |text: String| printer.result(&serde_json::json!({"text": text}), |_| text.clone());
    if let Some(command) = names
        .iter()
        .try_fold(&root, |command, name| command.find_subcommand(name))
    {
        let name = command.get_bin_name().unwrap_or("platform");
        friction::record(name.to_owned(), FrictionCause::ReadHelp);
        print(command.clone().render_long_help().to_string())?;
        return Ok(exit::DONE);
    }
    if let [address] = words[..]
        && (address.ends_with(".md") || address.contains(".md#"))
    {
        print(pages::read(address)?)?;
        friction::record("platform help".to_owned(), FrictionCause::AskedDocs);
        return Ok(exit::DONE);
    }
    let results = search(&question, &root);
    if results.sections.is_empty() && results.commands.is_empty() {
        return Err(Failure::not_found("the docs have nothing on this question")
            .hint("try other words, or ask the platform team: platform help ask QUESTION"));
    }
    friction::record("platform help".to_owned(), FrictionCause::AskedDocs);
    printer.result(&results, |paint| results.text(paint))?;
    printer.note("not what you need? ask the platform team: platform help ask QUESTION");
    Ok(exit::DONE)
}

fn search(question: &str, root: &clap::Command) -> SearchResults {
    let sections = pages::sections();
    let texts: Vec<Document> = sections.iter().map(pages::Section::text).collect();
    let excerpt = |hit: ranking::SearchHit| {
        let section = &sections[hit.text];
        let mut best = hit.lines;
        best.truncate(MAX_EXCERPT_LINES);
        best.sort_unstable();
        Excerpt {
            address: section.address(),
            title: section.title.to_owned(),
            lines: best
                .into_iter()
                .map(|line| texts[hit.text].lines[line])
                .collect(),
        }
    };
    let mut commands = Vec::new();
    collect_summaries(root, "platform", &mut commands);
    let documents = commands.iter().map(|one| Document {
        title: &one.command,
        context: "",
        lines: vec![&one.about],
        weight: 1.0,
    });
    let documents: Vec<Document> = documents.collect();
    let best_commands = ranking::rank(question, &documents)
        .into_iter()
        .take(MAX_RESULTS);
    SearchResults {
        sections: ranking::rank(question, &texts)
            .into_iter()
            .take(MAX_RESULTS)
            .map(excerpt)
            .collect(),
        commands: best_commands
            .map(|hit| commands[hit.text].clone())
            .collect(),
    }
}

/// Collects the summaries of all visible, runnable subcommands, recursively.
fn collect_summaries(command: &clap::Command, name: &str, all: &mut Vec<CommandSummary>) {
    for nested in command
        .get_subcommands()
        .filter(|nested| !nested.is_hide_set())
    {
        let name = format!("{name} {}", nested.get_name());
        if !nested.is_subcommand_required_set() {
            let about = nested
                .get_about()
                .map(ToString::to_string)
                .unwrap_or_default();
            all.push(CommandSummary {
                command: name.clone(),
                about,
            });
        }
        collect_summaries(nested, &name, all);
    }
}

impl SearchResults {
    fn text(&self, paint: Paint) -> String {
        let mut text = String::new();
        for section in &self.sections {
            text.push_str(&format!(
                "{}  (platform help {})\n",
                paint.bold(&section.title),
                section.address
            ));
            for line in &section.lines {
                let line = line.trim().trim_matches('|').trim();
                text.push_str(&format!("  {}\n", line.replace("**", "")));
            }
            text.push('\n');
        }
        if !self.commands.is_empty() {
            text.push_str(&format!("{}\n", paint.bold("Commands")));
        }
        let width = self
            .commands
            .iter()
            .map(|one| one.command.len())
            .max()
            .unwrap_or(0);
        for CommandSummary { command, about } in &self.commands {
            text.push_str(&format!("  {command:width$}  {about}\n"));
        }
        text
    }
}

async fn request(client: &Client, printer: &Printer, verb: HelpCommand) -> Outcome {
    let now_us = amounts::now_us();
    let show = |request: &HelpView| {
        printer.result(request, |paint| {
            cli_views::help_request(request, now_us, paint)
        })
    };
    match verb {
        HelpCommand::Ask {
            words,
            run,
            no_run,
            dry_run,
        } => {
            let run = run.or_else(|| (!no_run).then(|| "last".to_owned()));
            let body = AskRequest {
                question: words.join(" "),
                run,
                dry_run,
            };
            let request: HelpView = client.post("/v1/help", &body).await?;
            show(&request)?;
            printer.note(&match dry_run {
                true => "nothing was sent".to_owned(),
                false => format!("request sent to the platform team; check for an answer with: platform help show {}", request.id),
            });
        }
        HelpCommand::List { all } => {
            let list: HelpList = client
                .get(&with_query("/v1/help", &[("all", Some(all.to_string()))]))
                .await?;
            printer.result(&list, |paint| {
                cli_views::help_requests(&list.requests, now_us, paint)
            })?;
        }
        HelpCommand::Show { id } => show(&client.get(&format!("/v1/help/{id}")).await?)?,
        HelpCommand::Close { id, answer } => {
            let request: HelpView = client
                .post(&format!("/v1/help/{id}/close"), &CloseRequest { answer })
                .await?;
            printer.result(&request, |_| {
                format!("closed request {id} of {}", request.user)
            })?;
        }
    }
    Ok(exit::DONE)
}
