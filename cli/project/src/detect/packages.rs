//! Which package brings a module, where the two have different names, and what each framework needs.

/// Modules that models are made of, with the package that an index knows.
const KNOWN: &[(&str, &str)] = &[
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

/// The package that brings a module, where that is known.
pub fn of_module(module: &str) -> Option<&'static str> {
    let top = module.split('.').next().unwrap_or_default();
    KNOWN
        .binary_search_by_key(&top, |(module, _)| module)
        .ok()
        .map(|found| KNOWN[found].1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modules_stand_in_order_so_that_each_is_found() {
        assert!(KNOWN.is_sorted());
        for (module, package) in KNOWN {
            assert_eq!(of_module(&format!("{module}.part")), Some(*package));
        }
        assert_eq!(of_module("sklearnish.x"), None);
    }
}
