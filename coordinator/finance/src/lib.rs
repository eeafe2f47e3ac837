//! Costs as finance reads them: FOCUS files, chargeback and shared cost.
