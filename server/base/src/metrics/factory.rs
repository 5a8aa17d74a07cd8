//! Creates metrics from their rows in the table.

use prometheus::core::Collector;
use prometheus::{
    Error, Gauge, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec,
    Opts, Registry, Result,
};

use super::table::{CLUSTER_METRICS, DATABASE_METRICS, METRICS, Metric, MetricKind};

/// Defines a struct of metrics, each with its name in the table. A field without a name is another such struct.
///
/// `with` lists the labels of series that exist from the start, because rates and alerts need a zero before the first event.
macro_rules! metrics {
    ($(#[$about:meta])* $visibility:vis struct $group:ident {
        $($(#[$doc:meta])* $access:vis $field:ident: $kind:ty $(= $name:literal $(with $series:expr)?)?,)+
    }) => {
        $(#[$about])*
        #[derive(Debug, Clone)]
        $visibility struct $group { $($(#[$doc])* $access $field: $kind,)+ }

        impl $crate::metrics::factory::Create for $group {
            fn create(factory: &mut $crate::metrics::factory::Factory, _: &str) -> prometheus::Result<Self> {
                $(
                    let $field: $kind = factory.make(concat!($($name)?))?;
                    $($(for labels in $series { $field.with_label_values(&labels); })?)?
                )+
                Ok($group { $($field,)+ })
            }
        }
    };
}
pub(super) use metrics;

/// Creates metrics, and remembers them for their registration.
#[derive(Default)]
pub(super) struct Factory {
    pub(super) collectors: Vec<Box<dyn Collector>>,
}

impl Factory {
    pub(super) fn make<T: Create>(&mut self, name: &str) -> Result<T> {
        T::create(self, name)
    }
}

/// Creates the metric `name`, or a struct of metrics, in `registry`.
pub(super) fn register<T: Create>(registry: &Registry, name: &str) -> Result<T> {
    let mut factory = Factory::default();
    let created = factory.make(name)?;
    factory.collectors.into_iter().try_for_each(|collector| registry.register(collector))?;
    Ok(created)
}

/// A metric, or a struct of metrics, which ignores `name`.
pub(super) trait Create: Sized {
    fn create(factory: &mut Factory, name: &str) -> Result<Self>;
}

macro_rules! constructors {
    ($($kind:ty: |$row:ident| $new:expr,)+) => {$(
        impl Create for $kind {
            fn create(factory: &mut Factory, name: &str) -> Result<Self> {
                let $row = find_row(name)?;
                let metric = $new?;
                factory.collectors.push(Box::new(metric.clone()));
                Ok(metric)
            }
        }
    )+};
}

constructors! {
    Gauge: |row| Self::new(row.name, row.help),
    IntGauge: |row| Self::new(row.name, row.help),
    IntCounter: |row| Self::new(row.name, row.help),
    IntGaugeVec: |row| Self::new(Opts::new(row.name, row.help), row.labels),
    IntCounterVec: |row| Self::new(Opts::new(row.name, row.help), row.labels),
    Histogram: |row| Self::with_opts(histogram_opts(row)?),
    HistogramVec: |row| Self::new(histogram_opts(row)?, row.labels),
}

pub(super) fn find_row(name: &str) -> Result<&'static Metric> {
    let mut rows = METRICS.iter().chain(CLUSTER_METRICS).chain(DATABASE_METRICS);
    rows.find(|row| row.name == name)
        .ok_or_else(|| Error::Msg(format!("{name} is not in the table of metrics")))
}

fn histogram_opts(row: &Metric) -> Result<HistogramOpts> {
    let MetricKind::Histogram(buckets) = row.kind else {
        return Err(Error::Msg(format!("{} is not a histogram", row.name)));
    };
    Ok(HistogramOpts::new(row.name, row.help).buckets(buckets.to_vec()))
}
