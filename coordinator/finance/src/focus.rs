//! Maps a statement to the rows and columns of FOCUS 1.2, the FinOps Open Cost and Usage Specification.
//!
//! `BilledCost` sums to the ledger total. Usage is billed at list price, and a discount is a separate credit row. Idle
//! devices are not in the ledger, so they bill nothing and report their value in `ListCost`.

use crate::statement::{Resource, Statement, UsageKey};
use coordinator_core::budgets::CHARGE_PER_MICRO;
use platform_spec::{HostResource, LedgerRow};

/// Decimal places of every number. With fewer, price times quantity would not equal the cost of a short run.
pub(crate) const PLACES: u32 = 12;
const PER_MICRO: i128 = 10_i128.pow(PLACES - 6);
const ONE: i128 = 10_i128.pow(PLACES);
const PROVIDER: &str = "ML Platform";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ChargeKind {
    Usage,
    Discount,
    Idle,
}

/// One charge. Numbers have [`PLACES`] decimal places.
pub(crate) struct Row<'a> {
    statement: &'a Statement,
    kind: ChargeKind,
    /// The usage that is charged, or `None` in a row for idle devices.
    used: Option<&'a UsageKey>,
    day: (u64, u64),
    device_model: &'a str,
    list_price_micro: u64,
    quantity_milli_us: u128,
    billed: i128,
}

/// Extracts a column's value from a row. `None` means null.
#[derive(Clone, Copy)]
pub(crate) enum Column {
    Text(fn(&Row<'_>) -> Option<String>),
    Number(fn(&Row<'_>) -> Option<i128>),
    /// Unix time in microseconds, always a whole number of seconds.
    Time(fn(&Row<'_>) -> u64),
}
use Column::{Number, Text, Time};

/// The applicable FOCUS columns, followed by the platform's custom `x_` columns.
pub(crate) const COLUMNS: &[(&str, Column)] = &[
    ("BilledCost", Number(|row| Some(row.billed))),
    ("BillingAccountId", Text(|_| text("platform"))),
    ("BillingAccountName", Text(|_| text(PROVIDER))),
    ("BillingCurrency", Text(|row| text(&row.statement.currency))),
    ("BillingPeriodEnd", Time(|row| row.statement.month.end_us)),
    (
        "BillingPeriodStart",
        Time(|row| row.statement.month.start_us),
    ),
    (
        "ChargeCategory",
        Text(|row| row.by_kind("Usage", "Credit", "Usage")),
    ),
    ("ChargeClass", Text(|_| None)),
    ("ChargeDescription", Text(|row| Some(row.description()))),
    ("ChargeFrequency", Text(|_| text("Usage-Based"))),
    ("ChargePeriodEnd", Time(|row| row.day.1)),
    ("ChargePeriodStart", Time(|row| row.day.0)),
    // Required by the FOCUS validation rules for `ConsumedQuantity`.
    ("CommitmentDiscountStatus", Text(|_| None)),
    (
        "ConsumedQuantity",
        Number(|row| row.hours().map(|hours| row.zero_if_idle(hours))),
    ),
    ("ConsumedUnit", Text(|row| row.hours().and(row.unit()))),
    (
        "ContractedCost",
        Number(|row| Some(row.zero_if_idle(row.list_cost()))),
    ),
    ("ContractedUnitPrice", Number(|row| row.contracted_price())),
    ("EffectiveCost", Number(|row| Some(row.billed))),
    ("InvoiceId", Text(|_| None)),
    ("InvoiceIssuerName", Text(|_| text(PROVIDER))),
    ("ListCost", Number(|row| Some(row.list_cost()))),
    ("ListUnitPrice", Number(|row| row.list_price())),
    (
        "PricingCategory",
        Text(|row| row.hours().and(text("Standard"))),
    ),
    ("PricingCurrency", Text(|row| text(&row.statement.currency))),
    (
        "PricingCurrencyContractedUnitPrice",
        Number(|row| row.contracted_price()),
    ),
    (
        "PricingCurrencyEffectiveCost",
        Number(|row| Some(row.billed)),
    ),
    (
        "PricingCurrencyListUnitPrice",
        Number(|row| row.list_price()),
    ),
    ("PricingQuantity", Number(|row| row.hours())),
    ("PricingUnit", Text(|row| row.hours().and(row.unit()))),
    ("ProviderName", Text(|_| text(PROVIDER))),
    ("PublisherName", Text(|_| text(PROVIDER))),
    ("ResourceId", Text(|row| row.resource_id())),
    ("ResourceName", Text(|row| row.resource_name())),
    (
        "ResourceType",
        Text(|row| row.by_resource("Run", "Model Version", "Node Overhead")),
    ),
    ("ServiceCategory", Text(|_| text("AI and Machine Learning"))),
    (
        "ServiceName",
        Text(|row| {
            row.by_resource("Runs", "Model Serving", "GPU Capacity")
                .or(text("GPU Capacity"))
        }),
    ),
    ("ServiceSubcategory", Text(|_| text("Machine Learning"))),
    ("SkuId", Text(|row| text(row.device_model))),
    (
        "SkuMeter",
        Text(|row| row.by_sku("GPU Time", "CPU Time", "Memory Time")),
    ),
    ("SkuPriceDetails", Text(|_| None)),
    ("SkuPriceId", Text(|row| row.price_id())),
    ("SubAccountId", Text(|row| text(row.used?.tenant.as_str()))),
    (
        "SubAccountName",
        Text(|row| text(row.used?.tenant.as_str())),
    ),
    ("Tags", Text(|row| row.tags())),
    (
        "x_ChargeType",
        Text(|row| row.by_kind("Usage", "Discount", "Idle")),
    ),
    ("x_CostCentre", Text(|row| row.used?.cost_centre.clone())),
    ("x_Model", Text(|row| row.used?.model.clone())),
    ("x_Pool", Text(|row| text(row.used?.pool.as_str()))),
    ("x_RunName", Text(|row| text(row.run()?.0))),
    (
        "x_Simulated",
        Text(|row| Some(row.used?.simulated.to_string())),
    ),
    ("x_User", Text(|row| text(row.run()?.1))),
];

fn text(text: &str) -> Option<String> {
    Some(text.to_owned())
}

/// Returns the daily usage and discount rows, followed by the daily idle rows.
pub(crate) fn rows(statement: &Statement) -> Vec<Row<'_>> {
    let mut rows = Vec::new();
    for (used, amount) in &statement.usage {
        let row = |kind, billed_micro: i128| Row {
            statement,
            kind,
            used: Some(used),
            day: used.day,
            device_model: &used.device_model,
            list_price_micro: used.list_price_micro,
            quantity_milli_us: amount.quantity_milli_us,
            billed: billed_micro * PER_MICRO,
        };
        let discount_micro = i128::from(amount.discount_micro);
        rows.push(row(
            ChargeKind::Usage,
            i128::from(amount.charged_micro) + discount_micro,
        ));
        if discount_micro > 0 {
            rows.push(row(ChargeKind::Discount, -discount_micro));
        }
    }
    rows.extend(
        statement
            .idle()
            .into_iter()
            .map(|(idle, quantity_milli_us)| Row {
                statement,
                kind: ChargeKind::Idle,
                used: None,
                day: idle.day,
                device_model: idle.device_model,
                list_price_micro: idle.list_price_micro,
                quantity_milli_us,
                billed: 0,
            }),
    );
    rows
}

impl Row<'_> {
    fn by_kind(&self, usage: &str, discount: &str, idle: &str) -> Option<String> {
        text(match self.kind {
            ChargeKind::Usage => usage,
            ChargeKind::Discount => discount,
            ChargeKind::Idle => idle,
        })
    }

    fn by_resource(&self, run: &str, model_version: &str, node_overhead: &str) -> Option<String> {
        text(match self.used?.resource {
            Resource::Run { .. } => run,
            Resource::ModelVersion(_) => model_version,
            Resource::NodeOverhead => node_overhead,
        })
    }

    fn by_sku(&self, gpu: &str, cpu: &str, memory: &str) -> Option<String> {
        text(match HostResource::from_sku(self.device_model) {
            None => gpu,
            Some(HostResource::Cpu) => cpu,
            Some(HostResource::Memory) => memory,
        })
    }

    fn unit(&self) -> Option<String> {
        self.by_sku("GPU-Hours", "Core-Hours", "GiB-Hours")
    }

    fn zero_if_idle(&self, number: i128) -> i128 {
        if self.kind == ChargeKind::Idle {
            0
        } else {
            number
        }
    }

    /// Returns the quantity in [`Self::unit`], or `None` for a credit, which has no quantity or unit price.
    fn hours(&self) -> Option<i128> {
        let hours = self.quantity_milli_us * ONE.unsigned_abs() / CHARGE_PER_MICRO;
        (self.kind != ChargeKind::Discount).then_some(hours.cast_signed())
    }

    fn list_price(&self) -> Option<i128> {
        self.hours()
            .and(Some(i128::from(self.list_price_micro) * PER_MICRO))
    }

    fn contracted_price(&self) -> Option<i128> {
        self.list_price().map(|price| self.zero_if_idle(price))
    }

    /// Returns price times quantity, as FOCUS requires. The ledger instead rounds each row down to a millionth.
    fn list_cost(&self) -> i128 {
        let cost = |hours: i128| hours.saturating_mul(self.list_price_micro.into()) / 1_000_000;
        self.hours().map_or(self.billed, cost)
    }

    fn price_id(&self) -> Option<String> {
        let (model, micro) = (self.device_model, self.list_price_micro);
        self.hours().map(|_| format!("{model}/{micro}"))
    }

    fn description(&self) -> String {
        let model = self.device_model;
        match (self.kind, self.used) {
            (ChargeKind::Discount, Some(used)) => {
                format!("Discount of {} % on {model}", used.discount_percent)
            }
            (ChargeKind::Idle, _) => format!("Idle {model}: held by no run"),
            (_, Some(used)) if used.resource == Resource::NodeOverhead => {
                format!("Overhead of provisioned {model}: held by no run")
            }
            _ => format!("Use of {model}"),
        }
    }

    /// Returns the run's name and user.
    fn run(&self) -> Option<(&str, &str)> {
        match &self.used?.resource {
            Resource::Run { name, user, .. } => Some((name, user.as_str())),
            Resource::ModelVersion(_) | Resource::NodeOverhead => None,
        }
    }

    fn resource_id(&self) -> Option<String> {
        let used = self.used?;
        Some(match &used.resource {
            Resource::Run { id, .. } => id.to_string(),
            Resource::NodeOverhead => format!("{}/{}", used.pool, LedgerRow::NODE_OVERHEAD),
            Resource::ModelVersion(version) => {
                format!("{}/v{version}", used.model.as_deref().unwrap_or_default())
            }
        })
    }

    /// Returns the resource's name. The FOCUS validator requires ASCII, so a non-ASCII name is replaced by the ID.
    fn resource_name(&self) -> Option<String> {
        let name = self.run().map(|(name, _)| name);
        let name = name.filter(|name| name.is_ascii() && !name.is_empty());
        name.map_or_else(|| self.resource_id(), text)
    }

    /// Returns the tags as JSON with non-ASCII characters escaped.
    fn tags(&self) -> Option<String> {
        let tags = Some(&self.used?.tags).filter(|tags| !tags.is_empty())?;
        let json = serde_json::to_string(tags).ok()?;
        let escaped = json.encode_utf16().map(|unit| match u8::try_from(unit) {
            Ok(byte) if byte.is_ascii() => char::from(byte).to_string(),
            _ => format!("\\u{unit:04x}"),
        });
        Some(escaped.collect())
    }
}
