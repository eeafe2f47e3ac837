//! Registered models and their versions, joined with the descriptions, tags and aliases that only MLflow has.

use crate::entities::{Tags, ms, omit_empty, pairs};
use crate::error::MlflowError;
use coordinator_api::server::{App, Call};
use coordinator_api::tracking::changes::Resource;
use coordinator_tracking::search::{Entity, Field, FieldValue};
use coordinator_tracking::{Document, RegisteredModel, Selector, TrackingError};
use platform_spec::tracking::ModelVersion;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, HashMap};

pub const KIND: &str = "model";

const IS_PROMPT_TAG: &str = "mlflow.prompt.is_prompt";

/// MLflow-only metadata of a registered model.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ModelMetadata {
    /// The owning user. Defaults to the user who registered the first version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    #[serde(default)]
    pub description: String,
    #[serde(default)]
    pub tags: Tags,
    #[serde(default)]
    pub aliases: BTreeMap<String, u64>,
    /// The highest version number ever assigned, including deleted versions.
    #[serde(default)]
    pub last_version: u64,
    #[serde(default)]
    pub created_us: u64,
    #[serde(default)]
    pub changed_us: u64,
}

pub struct Model {
    pub name: String,
    pub tenant: String,
    /// MLflow-only metadata.
    pub content: ModelMetadata,
    /// The model's versions, oldest first.
    pub versions: Vec<Version>,
}

impl Model {
    /// Returns the owner and tenant, for authorisation checks.
    pub async fn resource(&self, call: &Call) -> Result<Resource, MlflowError> {
        let user = match (&self.content.owner, self.versions.first()) {
            (Some(owner), _) => owner.clone(),
            (None, Some(first)) => first.resource(call, self).await?.user,
            (None, None) => String::new(),
        };
        Ok(Resource::new(
            format!("model {:?}", self.name),
            &user,
            &self.tenant,
        ))
    }

    /// Returns the newest version in each stage.
    pub fn latest(&self) -> Vec<&Version> {
        let mut latest: BTreeMap<&str, &Version> = BTreeMap::new();
        for version in &self.versions {
            latest.insert(version.stage(), version);
        }
        latest.into_values().collect()
    }

    pub fn json(&self) -> Value {
        let latest = self.latest().into_iter();
        let aliases = self.content.aliases.iter();
        let aliases = aliases
            .map(|(alias, version)| json!({ "alias": alias, "version": version.to_string() }));
        omit_empty(json!({
            "name": self.name,
            "creation_timestamp": ms(self.created_us()),
            "last_updated_timestamp": ms(self.changed_us()),
            "description": (!self.content.description.is_empty()).then_some(&self.content.description),
            "tags": pairs(&self.content.tags),
            "aliases": aliases.collect::<Vec<_>>(),
            "latest_versions": latest.map(|version| version.json(self)).collect::<Vec<_>>(),
        }))
    }

    fn created_us(&self) -> u64 {
        let first = self.versions.first().map(Version::created_us);
        match self.content.created_us {
            0 => first.unwrap_or_default(),
            stored_us => stored_us,
        }
    }

    fn changed_us(&self) -> u64 {
        let newest = self.versions.last().map(Version::created_us);
        self.content.changed_us.max(newest.unwrap_or_default())
    }
}

impl Entity for Model {
    fn field_value(&self, field: &Field) -> Option<FieldValue<'_>> {
        match field {
            Field::Attribute("name") => Some(FieldValue::text(&self.name)),
            Field::Attribute("created") => Some(FieldValue::Number(ms(self.created_us()) as f64)),
            Field::Attribute("changed") => Some(FieldValue::Number(ms(self.changed_us()) as f64)),
            Field::Tag(name) => match self.content.tags.get(name) {
                // Default this tag to "false", because MLflow clients filter on it in every search.
                None if name == IS_PROMPT_TAG => Some(FieldValue::text("false")),
                tag => tag.map(FieldValue::text),
            },
            _ => None,
        }
    }
}

pub fn content(document: Option<Document>) -> Result<ModelMetadata, TrackingError> {
    document.map_or_else(|| Ok(ModelMetadata::default()), |document| document.read())
}

/// Returns a model's tenant, checking read access.
pub async fn tenant_of(call: &Call, name: &str) -> Result<String, MlflowError> {
    let owner = call.app.tracking.model_owner(name).await?;
    let may_see = |owner: &String| call.identity.may_see_named(owner);
    owner
        .filter(may_see)
        .ok_or_else(|| MlflowError::unknown("registered model", name))
}

/// Loads a model and its versions, checking read access.
pub async fn find(call: &Call, name: &str) -> Result<Model, MlflowError> {
    let tracking = &call.app.tracking;
    let tenant = tenant_of(call, name).await?;
    let documents = tracking.documents(KIND, Selector::Id(name)).await?;
    let record = tracking.model(name).await?;
    Ok(Model {
        name: name.to_owned(),
        tenant,
        content: content(documents.into_iter().next())?,
        versions: load_versions(&call.app, name, record).await?,
    })
}

/// Lists the models visible to the caller, sorted by name.
pub async fn list_models(call: &Call) -> Result<Vec<Model>, MlflowError> {
    let tracking = &call.app.tracking;
    let mut names = tracking.model_names().await?;
    names.retain(|(_, tenant)| call.identity.may_see_named(tenant));
    let ids: Vec<&str> = names.iter().map(|(name, _)| name.as_str()).collect();
    let documents = tracking.documents(KIND, Selector::Ids(&ids)).await?;
    let mut documents: HashMap<String, Document> = documents
        .into_iter()
        .map(|one| (one.id.clone(), one))
        .collect();
    let record = tracking.models().await?.into_iter();
    let mut record: HashMap<String, RegisteredModel> =
        record.map(|model| (model.name.clone(), model)).collect();
    let mut models = Vec::with_capacity(names.len());
    for (name, tenant) in names {
        models.push(Model {
            tenant,
            content: content(documents.remove(&name))?,
            versions: load_versions(&call.app, &name, record.remove(&name)).await?,
            name,
        });
    }
    Ok(models)
}

pub const VERSION_KIND: &str = "model-version";

pub const STAGES: [&str; 4] = ["None", "Staging", "Production", "Archived"];

/// MLflow-only metadata of a model version.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct VersionMetadata {
    /// The user who registered the version. Defaults to the owner of its run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    #[serde(default)]
    pub source: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model_id: Option<String>,
    /// Link to a run on another tracking server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_link: Option<String>,
    #[serde(default)]
    pub description: String,
    #[serde(default)]
    pub tags: Tags,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stage: Option<String>,
    #[serde(default)]
    pub changed_us: u64,
}

/// A model version with its MLflow metadata.
#[derive(Clone)]
pub struct Version {
    pub record: ModelVersion,
    pub content: VersionMetadata,
}

impl Version {
    /// Returns the owner and tenant, for authorisation checks.
    pub async fn resource(&self, call: &Call, model: &Model) -> Result<Resource, MlflowError> {
        let recorded = self.content.owner.as_deref();
        let user = call
            .version_owner(recorded, &self.record.run, &model.tenant)
            .await?;
        Ok(Resource::new(
            subject(&model.name, self.record.version),
            &user,
            &model.tenant,
        ))
    }

    pub fn created_us(&self) -> u64 {
        self.record.created_us
    }

    fn changed_us(&self) -> u64 {
        self.content.changed_us.max(self.record.created_us)
    }

    /// Returns the version's MLflow stage: `"None"`, `"Staging"`, `"Production"` or `"Archived"`.
    pub fn stage(&self) -> &str {
        self.content.stage.as_deref().unwrap_or(STAGES[0])
    }

    pub fn source(&self) -> String {
        match self.content.source.as_str() {
            // Build a source URI for versions registered by the platform SDK, which have none.
            "" => format!("platform:/{}/{}", self.record.name, self.record.version),
            source => source.to_owned(),
        }
    }

    /// Returns the version as MLflow JSON, including its aliases.
    pub fn json(&self, model: &Model) -> Value {
        let aliases = model.content.aliases.iter();
        let aliases = aliases.filter(|(_, version)| **version == self.record.version);
        let content = &self.content;
        omit_empty(json!({
            "name": self.record.name,
            "version": self.record.version.to_string(),
            "creation_timestamp": ms(self.record.created_us),
            "last_updated_timestamp": ms(self.changed_us()),
            "current_stage": self.stage(),
            "description": (!content.description.is_empty()).then_some(&content.description),
            "source": self.source(),
            "run_id": (!self.record.run.is_empty()).then_some(&self.record.run),
            "run_link": content.run_link,
            "model_id": content.model_id,
            "status": "READY",
            "tags": pairs(&content.tags),
            "aliases": aliases.map(|(alias, _)| alias).collect::<Vec<_>>(),
        }))
    }
}

impl Entity for Version {
    fn field_value(&self, field: &Field) -> Option<FieldValue<'_>> {
        match field {
            Field::Attribute("name") => Some(FieldValue::text(&self.record.name)),
            Field::Attribute("version") => Some(FieldValue::Number(self.record.version as f64)),
            Field::Attribute("run") => Some(FieldValue::text(&self.record.run)),
            Field::Attribute("source") => Some(FieldValue::text(self.source())),
            Field::Attribute("created") => {
                Some(FieldValue::Number(ms(self.record.created_us) as f64))
            }
            Field::Attribute("changed") => Some(FieldValue::Number(ms(self.changed_us()) as f64)),
            Field::Tag(name) => self.content.tags.get(name).map(FieldValue::text),
            _ => None,
        }
    }
}

/// Joins a model's versions with their MLflow metadata.
pub async fn load_versions(
    app: &App,
    name: &str,
    record: Option<RegisteredModel>,
) -> Result<Vec<Version>, MlflowError> {
    let documents = app
        .tracking
        .documents(VERSION_KIND, Selector::Scope(name))
        .await?;
    let mut documents: HashMap<String, Document> = documents
        .into_iter()
        .map(|one| (one.id.clone(), one))
        .collect();
    let versions = record.map_or_else(Vec::new, |record| record.versions);
    let mut found = Vec::with_capacity(versions.len());
    for record in versions {
        let document = documents.remove(&format!("{name}/{}", record.version));
        let content = document.map(|document| document.read()).transpose()?;
        found.push(Version {
            record,
            content: content.unwrap_or_default(),
        });
    }
    Ok(found)
}

/// Loads a model and one of its versions, checking read access.
pub async fn find_version(
    call: &Call,
    name: &str,
    version: u64,
) -> Result<(Model, Version), MlflowError> {
    let model = find(call, name).await?;
    let index = model
        .versions
        .iter()
        .position(|one| one.record.version == version);
    let index = index.ok_or_else(|| {
        MlflowError::not_found(format!("model {name:?} has no version {version}"))
    })?;
    let version = model.versions[index].clone();
    Ok((model, version))
}

pub fn subject(name: &str, version: u64) -> String {
    format!("{name}/v{version}")
}
