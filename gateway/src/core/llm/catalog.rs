//! Resolves the `model` field of a request to a deployment, and lists the values that it can have.

use crate::core::caller::{Caller, is_visible};
use crate::core::options::RouteOptions;
use platform_proto::http::{ModelRoute, RouteTable, VersionRoute};
use platform_spec::services::LlmRouting;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The deployments that may serve OpenAI's API: engines and models, but no other services.
#[derive(Debug, Default)]
pub struct Catalog(BTreeMap<String, ModelRoute>);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ResolveError {
    Unknown,
    /// The alias belongs to all of these deployments.
    Ambiguous(Vec<String>),
}

/// A value of the `model` field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CatalogEntry {
    /// `NAME` for the version in production, and `NAME@VERSION` for the others.
    pub id: String,
    pub deployment: String,
    pub version: u64,
    pub tenant: String,
    /// If not, the version runs on the platform's model server, and may be any kind of model.
    pub is_engine: bool,
}

pub fn llm_routing(version: &VersionRoute) -> Option<&LlmRouting> {
    version.service.as_ref()?.llm.as_ref()
}

fn visible_versions<'a>(
    model: &'a ModelRoute,
    caller: &Caller,
) -> impl Iterator<Item = &'a VersionRoute> {
    model
        .versions
        .iter()
        .filter(move |version| is_visible(version, Some(caller)))
}

impl Catalog {
    pub fn new(table: &RouteTable) -> Self {
        let models = table.models.iter().cloned().filter_map(|mut model| {
            let is_listed = |version: &VersionRoute| {
                version.service.is_none() || llm_routing(version).is_some()
            };
            model.versions.retain(is_listed);
            (!model.versions.is_empty()).then(|| (model.model.clone(), model))
        });
        Self(models.collect())
    }

    /// Resolves `NAME`, `NAME@VERSION` or an alias, among all deployments or `only` one. A name wins over an alias, so
    /// that nobody can take over the requests to another's deployment.
    pub fn resolve(
        &self,
        id: &str,
        only: Option<&str>,
        caller: &Caller,
    ) -> Result<(&str, Option<u64>), ResolveError> {
        let is_allowed = |model: &&ModelRoute| {
            only.is_none_or(|only| only == model.model)
                && visible_versions(model, caller).next().is_some()
        };
        let pinned = id
            .split_once('@')
            .and_then(|(name, version)| Some((name, Some(version.parse().ok()?))));
        let (name, version) = pinned.unwrap_or((id, None));
        if let Some(model) = self.0.get(name).filter(is_allowed) {
            return Ok((&model.model, version));
        }
        let has_alias = |version: &VersionRoute| {
            llm_routing(version).is_some_and(|llm| llm.alias.as_deref() == Some(id))
        };
        let matches = self.0.values().filter(is_allowed).filter_map(|model| {
            let with_alias = visible_versions(model, caller).filter(|version| has_alias(version));
            let best = with_alias.max_by_key(|version| version.weight_percent)?;
            // An alias names weights. During a rollout to other weights, it must not reach those.
            let mut production =
                visible_versions(model, caller).filter(|version| version.weight_percent > 0);
            let is_in_production = best.weight_percent > 0;
            let is_pinned = !is_in_production || !production.all(has_alias);
            (is_in_production || only.is_some())
                .then_some((model.model.as_str(), is_pinned.then_some(best.version)))
        });
        match matches.collect::<Vec<_>>().as_slice() {
            [] => Err(ResolveError::Unknown),
            [single] => Ok(*single),
            several => Err(ResolveError::Ambiguous(
                several.iter().map(|(name, _)| (*name).to_owned()).collect(),
            )),
        }
    }

    /// Returns the entry for a result of [`Self::resolve`], if that version is served.
    pub fn entry(&self, name: &str, pinned: Option<u64>, caller: &Caller) -> Option<CatalogEntry> {
        let model = self.0.get(name)?;
        let versions = visible_versions(model, caller).filter(|version| match pinned {
            Some(pinned) => version.version == pinned,
            None => version.weight_percent > 0,
        });
        let version = versions.max_by_key(|version| version.weight_percent)?;
        Some(CatalogEntry {
            id: pinned.map_or_else(|| name.to_owned(), |pinned| format!("{name}@{pinned}")),
            deployment: name.to_owned(),
            version: version.version,
            tenant: model.tenant.clone(),
            is_engine: version.service.is_some(),
        })
    }

    /// Returns the options of `/v1`, which apply until a request's model is known.
    pub fn options(&self) -> Arc<RouteOptions> {
        let versions = self.0.values().flat_map(|model| &model.versions);
        Arc::new(RouteOptions {
            is_llm: true,
            max_body_bytes: versions
                .clone()
                .filter_map(|version| version.max_body_bytes)
                .max(),
            cors_origins: versions
                .flat_map(|version| version.cors_origins.clone())
                .collect(),
            ..RouteOptions::default()
        })
    }

    pub fn entries(&self, caller: &Caller) -> impl Iterator<Item = CatalogEntry> {
        self.0.iter().flat_map(move |(name, model)| {
            let staged = model
                .versions
                .iter()
                .filter(|version| version.weight_percent == 0);
            let versions = std::iter::once(None).chain(staged.map(|version| Some(version.version)));
            versions.filter_map(move |pinned| self.entry(name, pinned, caller))
        })
    }
}
