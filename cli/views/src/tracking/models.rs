//! Renders registered models and their versions.

use cli_output::Paint;
use cli_output::amounts::{ago, bytes};
use cli_output::tables::{plain, ranked_table, table};
use platform_proto::http::*;

/// Renders `platform models list`.
pub fn models(list: &ModelList, now_us: u64, paint: Paint) -> String {
    if list.models.is_empty() {
        return "no models; register one with run.register_model(model, \"name\")\n".to_owned();
    }
    let rows = list
        .models
        .iter()
        .map(|model| {
            let newest = model.versions.last();
            vec![
                plain(&model.name),
                plain(&model.tenant),
                newest
                    .map(|version| version.version.to_string())
                    .unwrap_or_default(),
                newest
                    .map(|version| plain(&version.framework))
                    .unwrap_or_default(),
                newest
                    .map(|version| version.run.clone())
                    .unwrap_or_default(),
                newest
                    .map(|version| ago(version.created_us, now_us))
                    .unwrap_or_default(),
            ]
        })
        .collect();
    ranked_table(
        &[
            ("model", 0),
            ("tenant", 3),
            ("latest", 1),
            ("framework", 2),
            ("run", 5),
            ("registered", 4),
        ],
        rows,
        paint,
    )
}

/// Renders `platform models show`.
pub fn model(model: &ModelView, now_us: u64, paint: Paint) -> String {
    let rows = model
        .versions
        .iter()
        .rev()
        .map(|version| {
            let size: u64 = version.files.iter().map(|file| file.size_bytes).sum();
            let visible = |visible: String| match model.contents_hidden {
                true => "-".to_owned(),
                false => visible,
            };
            vec![
                version.version.to_string(),
                plain(&version.framework),
                version.run.clone(),
                visible(version.files.len().to_string()),
                visible(bytes(size)),
                ago(version.created_us, now_us),
            ]
        })
        .collect();
    let visibility = match model.contents_hidden {
        true => " (files are visible only to this tenant)",
        false => "",
    };
    format!(
        "model   {}\ntenant  {}{visibility}\n\n{}",
        plain(&model.name),
        plain(&model.tenant),
        table(
            &["version", "framework", "run", "files", "size", "registered"],
            rows,
            paint
        )
    )
}
