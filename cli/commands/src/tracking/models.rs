//! `platform models`: lists, shows, imports and compares the models in the registry.

use super::import::{self, Import};
use super::versions::{self, VersionPair};
use crate::deletion::{self, Delete, MAX_LISTED, ModelTarget, Restore};
use clap::Subcommand;
use cli_client::{Client, Global, escape, with_query};
use cli_output::failure::{Outcome, exit};
use cli_output::{Printer, amounts};
use platform_proto::http::{Lineage, ModelList, ModelView, ReportWithGaps};

/// `platform models`.
#[derive(Debug, Subcommand)]
pub enum Models {
    /// List registered models with their latest version
    List {
        /// List the deleted models and versions that you can restore
        #[arg(long)]
        deleted: bool,
    },
    /// Show the versions of a model
    Show {
        /// Model
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Register a model that was saved elsewhere as a new version
    #[command(after_help = "\
Examples:
  # a folder written by save_pretrained
  platform models import ./bert-sentiment sentiment

  # show the detected framework and requirements
  platform models import model.pkl churn --dry-run

  # select one of several models in a folder
  platform models import ./export churn --framework onnx

Supports transformers, PyTorch, TensorFlow and Keras, scikit-learn, XGBoost, LightGBM and \
ONNX, and pickles of any class with a predict method. Formats are detected by content; no file is loaded. \
Packages come from a requirements.txt in the folder, if there is one.")]
    Import(Import),
    /// Compare the framework, packages, inputs and files of two versions
    Diff(VersionPair),
    /// Compare the parameters, metrics and cost of two versions' runs
    Compare(VersionPair),
    /// Show the data and code that produced a version
    Lineage {
        /// Model
        #[arg(value_name = "NAME")]
        name: String,
        /// Version [default: the one in production, else the newest]
        #[arg(long, value_name = "N")]
        version: Option<u64>,
    },
    /// Delete a model or a version; it can be restored for a week
    Delete(Delete<ModelTarget>),
    /// Undo the last deletion of a model or its versions
    Restore(Restore<ModelTarget>),
}

/// Runs a `platform models` subcommand.
pub async fn run(global: &Global, printer: &Printer, subcommand: Models) -> Outcome {
    match subcommand {
        Models::Delete(args) => deletion::delete(&global.client()?, printer, args).await,
        Models::Restore(args) => deletion::restore(&global.client()?, printer, args).await,
        Models::List { deleted: true } => {
            deletion::list(&global.client()?, printer, "model", None, MAX_LISTED).await
        }
        Models::List { .. } => list(&global.client()?, printer).await,
        Models::Show { name } => show(&global.client()?, printer, &name).await,
        Models::Lineage { name, version } => {
            lineage(&global.client()?, printer, &name, version).await
        }
        Models::Import(args) => import::run(global, printer, args).await,
        Models::Diff(pair) => versions::diff(&global.client()?, printer, pair).await,
        Models::Compare(pair) => versions::compare(&global.client()?, printer, pair).await,
    }
}

async fn list(client: &Client, printer: &Printer) -> Outcome {
    let list: ReportWithGaps<ModelList> = client.get("/v1/models").await?;
    printer.report(&list, |paint| {
        cli_views::models(&list.report, amounts::now_us(), paint)
    })?;
    Ok(exit::DONE)
}

async fn show(client: &Client, printer: &Printer, name: &str) -> Outcome {
    let model: ModelView = client.get(&format!("/v1/models/{}", escape(name))).await?;
    printer.finish(&model, |paint| {
        cli_views::model(&model, amounts::now_us(), paint)
    })
}

async fn lineage(client: &Client, printer: &Printer, name: &str, version: Option<u64>) -> Outcome {
    let path = format!("/v1/models/{}/lineage", escape(name));
    let query = [("version", version.map(|version| version.to_string()))];
    let lineage: Lineage = client.get(&with_query(&path, &query)).await?;
    printer.finish(&lineage, |paint| cli_views::lineage(&lineage, paint))
}
