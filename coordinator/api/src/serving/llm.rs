//! Plans the service of a language model. Only the coordinator can read the model's configuration, because a private
//! repository needs the tenant's secrets.

use crate::datasets::resolution::resolve_source;
use crate::server::{ApiError, App, Call, Identity};
use axum::Json;
use coordinator_admission::Rejection;
use coordinator_engines::{Format, HEADER_BYTES, Model, ModelConfig, Weights};
use platform_proto::http::{LlmPlan, LlmPlanRequest};
use platform_spec::datasets::{DATA_FOLDER, DataInput, DataManifest, Source};
use platform_spec::services::{Engine, LlmRouting, hub_repository};
use platform_spec::{ModelName, PoolName, Role, TenantName, WorkloadSpec};

/// POST /v1/llm/plan. Chooses the engine and the files for a language model, and estimates its memory.
pub async fn plan(
    Call { app, identity }: Call,
    Json(request): Json<LlmPlanRequest>,
) -> Result<Json<LlmPlan>, ApiError> {
    identity.require(Role::Member)?;
    let name = ModelName::new(&request.name)?;
    let mut run = WorkloadSpec::from_wire(request.run.clone())?;
    run.model = Some(name.to_string());
    let tenant = run
        .tenant
        .clone()
        .unwrap_or_else(|| identity.tenant.clone());
    let finder = Finder {
        app: &app,
        identity: &identity,
        tenant: &tenant,
    };
    let model = Box::pin(finder.attach_model(&request, &mut run)).await?;
    let engine = model.engine;
    let requirement = coordinator_engines::requirement(&model).filter(|_| !request.has_engine);
    if let Some(requirement) = requirement.filter(|_| run.gpus == Some(0)) {
        return Err(ApiError::invalid(format!("{requirement} needs a GPU"))
            .hint("deploy a GGUF version of the model, which llama.cpp runs on CPUs, or give an --image with a CPU build"));
    }
    let plan = app.driver.read(|state| {
        let context = state.admission_context(&tenant)?;
        let pool = run
            .pool
            .clone()
            .or_else(|| context.only_provisioned_pool())
            .unwrap_or_else(PoolName::default_pool);
        let shapes = context.shapes.get(&pool).into_iter().flatten();
        let nodes: Vec<_> = shapes.map(|(shape, _)| &**shape).collect();
        coordinator_engines::plan(context.policy, &nodes, &model, run)
    })?;
    Ok(Json(LlmPlan {
        run: (&plan.run).into(),
        routing: LlmRouting {
            engine,
            alias: hub_repository(&request.source).map(str::to_owned),
        },
        requirement: requirement.map(str::to_owned),
        memory: plan.memory,
        warnings: plan.warnings,
    }))
}

/// A listed source, and the weights that were chosen in it.
#[derive(Clone)]
struct Found {
    input: DataInput,
    manifest: DataManifest,
    weights: Weights,
    /// Its name on the hub or in the registry.
    name: String,
}

impl Found {
    /// Adds the files to a run as a data set, and returns the path to give the engine.
    fn attach(&self, name: &str, run: &mut WorkloadSpec) -> Result<String, ApiError> {
        let config = self.weights.config.path.as_str();
        let (input, config) = match &self.manifest.origin {
            // The origin names the commit. The selected files appear without their folder.
            Some(origin) => (
                DataInput {
                    source: format!("{origin}{}", self.weights.pattern),
                    version: None,
                },
                config.rsplit('/').next().unwrap_or(config),
            ),
            None => (self.input.clone(), config),
        };
        if *run
            .launch
            .data
            .entry(name.to_owned())
            .or_insert_with(|| input.clone())
            != input
        {
            return Err(ApiError::invalid(format!(
                "the data set name {name:?} is reserved for the weights"
            ))
            .hint("give --data another name"));
        }
        let path = format!("{DATA_FOLDER}/{name}/{config}");
        Ok(match path.rsplit_once('/') {
            Some((folder, _)) if self.weights.format != Format::Gguf => folder.to_owned(),
            _ => path,
        })
    }

    /// Returns the adapter that the SDK saves next to its base model.
    fn bundled_adapter(&self) -> Option<Self> {
        let folder = self
            .weights
            .config
            .path
            .strip_suffix("config.json")
            .filter(|_| self.manifest.origin.is_none())?;
        let weights = Weights::in_folder(&self.manifest.files, &format!("{folder}adapter/"))?;
        Some(Self {
            weights,
            ..self.clone()
        })
    }
}

struct Finder<'a> {
    app: &'a App,
    identity: &'a Identity,
    tenant: &'a TenantName,
}

impl Finder<'_> {
    /// Finds the requested model, or the adapter and its base, and adds their files to `run`.
    async fn attach_model(
        &self,
        request: &LlmPlanRequest,
        run: &mut WorkloadSpec,
    ) -> Result<Model, ApiError> {
        let preferred = request
            .engine
            .or((run.gpus == Some(0)).then_some(Engine::LlamaCpp));
        let found = self.find(&request.source, preferred).await?;
        let engine = found.weights.engine(request.engine)?;
        let (found, bundled_base) = match found.bundled_adapter() {
            Some(adapter) => (adapter, Some(found)),
            None => (found, None),
        };
        let (config, base, adapter) = match self.config(&found).await? {
            ModelConfig::Adapter { .. } if engine == Engine::Sglang => {
                return Err(ApiError::invalid(
                    "SGLang cannot serve an adapter under the deployment's name",
                )
                .hint("use --engine vllm, or merge the adapter into its base model"));
            }
            ModelConfig::Adapter { base: named } => {
                let base = match bundled_base.filter(|_| request.base.is_none()) {
                    Some(base) => base,
                    None => {
                        self.find_base(request.base.clone().or(named), engine)
                            .await?
                    }
                };
                (self.config(&base).await?, base, Some(found))
            }
            _ if request.base.is_some() => {
                return Err(
                    ApiError::invalid(format!("{} is not a LoRA adapter", found.name))
                        .hint("remove --base"),
                );
            }
            config => (config, found, None),
        };
        let ModelConfig::Model(architecture) = config else {
            return Err(base_is_adapter(&base));
        };
        let parts = || adapter.iter().chain([&base]);
        Ok(Model {
            engine,
            path: base.attach("model", run)?,
            adapter_path: match &adapter {
                Some(adapter) if adapter.input == base.input && base.manifest.origin.is_none() => {
                    Some(adapter.attach("model", run)?)
                }
                Some(adapter) => Some(adapter.attach("adapter", run)?),
                None => None,
            },
            architecture,
            size_bytes: parts()
                .map(|part| part.weights.size_bytes)
                .fold(0, u64::saturating_add),
            names: parts().map(|part| part.name.clone()).collect(),
        })
    }

    async fn find_base(&self, source: Option<String>, engine: Engine) -> Result<Found, ApiError> {
        const HINT: &str =
            "name the adapter's base model with --base hf://ORG/MODEL or --base NAME[@VERSION]";
        let source = source.ok_or_else(|| {
            ApiError::invalid("the adapter names no base model on the hub").hint(HINT)
        })?;
        let base = self
            .find(&source, Some(engine))
            .await
            .map_err(|error| error.hint(HINT))?;
        base.weights
            .engine(Some(engine))
            .map_err(|error| error.hint("an adapter and its base must have the same format"))?;
        match base.bundled_adapter() {
            Some(_) => Err(base_is_adapter(&base)),
            None => Ok(base),
        }
    }

    /// If the source has several formats, this takes the one that `engine` reads.
    async fn find(&self, source: &str, engine: Option<Engine>) -> Result<Found, ApiError> {
        let repository = hub_repository(source);
        if repository.is_none() && !source.starts_with("model:") {
            return Err(ApiError::invalid("unsupported source of a language model")
                .allowed("hf://ORG/MODEL, or a registered model")
                .hint("register local files with: platform models import PATH NAME"));
        }
        let (source, mut choice) = match source.rsplit_once(':') {
            Some((url, quantisation)) if url.starts_with("hf://") => {
                (url, Some(quantisation.to_owned()))
            }
            _ => (source, None),
        };
        let (input, _) = Box::pin(resolve_source(
            self.app,
            self.identity,
            self.tenant,
            source.to_owned(),
        ))
        .await?;
        let manifest = Box::pin(self.app.data.manifest(&input)).await?;
        let (mut name, mut folder) = (repository.unwrap_or_default().to_owned(), String::new());
        if let Ok(Source::Model {
            name: model,
            number,
        }) = Source::parse(&input.source)
        {
            let (_, version) =
                super::deployments::find_model_version(self.app, &model, number.map(u64::from))
                    .await?;
            match version.manifest["path"]
                .as_str()
                .filter(|path| *path != ".")
            {
                Some(path) if version.framework == "gguf" => choice = Some(path.to_owned()),
                Some(path) => folder = format!("{path}/"),
                None => {}
            }
            name = model;
        }
        let weights =
            match Weights::in_folder(&manifest.files, &folder).filter(|_| choice.is_none()) {
                Some(weights) if engine != Some(Engine::LlamaCpp) => Some(weights),
                other => Weights::gguf(&manifest.files, choice.as_deref())?.or(other),
            };
        let weights = weights.ok_or_else(|| match choice {
            Some(choice) => Rejection::invalid(format!(
                "{source} has no GGUF files, so it has no quantisation {choice:?}"
            )),
            None => Rejection::invalid(format!("found no language model in {source}"))
                .allowed("config.json or adapter_config.json with its weights, or a GGUF file"),
        })?;
        Ok(Found {
            input,
            manifest,
            weights,
            name,
        })
    }

    async fn config(&self, found: &Found) -> Result<ModelConfig, ApiError> {
        let header = self.app.data.read_start(
            self.tenant,
            &found.manifest,
            &found.weights.config,
            HEADER_BYTES,
        );
        Ok(ModelConfig::parse(
            &found.weights,
            &Box::pin(header).await?,
        )?)
    }
}

fn base_is_adapter(base: &Found) -> ApiError {
    ApiError::invalid(format!("the base model {} is itself an adapter", base.name))
        .hint("merge it into its own base model first")
}
