//! Maps Python modules to the packages that provide them.

/// Top-level modules common in models, with their PyPI packages. Sorted for binary search.
const MODULE_PACKAGES: &[(&str, &str)] = &[
    ("PIL", "pillow"),
    ("catboost", "catboost"),
    ("category_encoders", "category-encoders"),
    ("cloudpickle", "cloudpickle"),
    ("cv2", "opencv-python-headless"),
    ("dill", "dill"),
    ("gensim", "gensim"),
    ("hdbscan", "hdbscan"),
    ("imblearn", "imbalanced-learn"),
    ("joblib", "joblib"),
    ("keras", "keras"),
    ("lightgbm", "lightgbm"),
    ("nltk", "nltk"),
    ("numpy", "numpy"),
    ("pandas", "pandas"),
    ("polars", "polars"),
    ("prophet", "prophet"),
    ("scipy", "scipy"),
    ("sentence_transformers", "sentence-transformers"),
    ("sklearn", "scikit-learn"),
    ("sksurv", "scikit-survival"),
    ("spacy", "spacy"),
    ("statsmodels", "statsmodels"),
    ("tensorflow", "tensorflow"),
    ("torch", "torch"),
    ("transformers", "transformers"),
    ("umap", "umap-learn"),
    ("xgboost", "xgboost"),
];

/// Returns the package that provides `module`, if known.
pub fn for_module(module: &str) -> Option<&'static str> {
    let top = module.split('.').next().unwrap_or_default();
    MODULE_PACKAGES
        .binary_search_by_key(&top, |(module, _)| module)
        .ok()
        .map(|index| MODULE_PACKAGES[index].1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn module_table_is_sorted_and_maps_submodules_to_their_package() {
        assert!(MODULE_PACKAGES.is_sorted());
        for (module, package) in MODULE_PACKAGES {
            assert_eq!(for_module(&format!("{module}.part")), Some(*package));
        }
        assert_eq!(for_module("sklearnish.x"), None);
    }
}
