//! Metrics of API priority and fairness.
//!
//! Upstream: `k8s.io/apiserver/pkg/util/flowcontrol/metrics`.

use crate::filters::flow_control::{
    FlowControl, FlowHistogram, FlowSchemaMetrics, LevelUtilization, SeatMetrics, TimingHistogram,
};
use std::fmt::Display;
use std::sync::atomic::Ordering;
use values::metrics::MetricsPage;

/// The labels of a FlowSchema and its counters.
type FlowSeries = (String, std::sync::Arc<FlowSchemaMetrics>);

pub(super) fn write(flow: &FlowControl, out: &mut MetricsPage) {
    let rows: Vec<FlowSeries> = flow
        .counts()
        .into_iter()
        .map(|(schema, level, counts)| {
            (
                format!("flow_schema=\"{schema}\",priority_level=\"{level}\""),
                counts,
            )
        })
        .collect();

    requests(&rows, out);
    durations(&rows, out);
    sizes(&rows, out);

    let levels = flow.seats();
    seats(&levels, out);
    utilization(&levels, out);
}

fn requests(rows: &[FlowSeries], out: &mut MetricsPage) {
    let name = "apiserver_flowcontrol_dispatched_requests_total";
    out.family(name, "counter", "Number of requests that got seats.");

    each(name, rows, out, |counts| {
        counts.dispatched.load(Ordering::Relaxed)
    });

    let name = "apiserver_flowcontrol_rejected_requests_total";
    out.family(name, "counter", "Number of rejected requests.");

    for (labels, counts) in rows {
        for (reason, count) in counts.rejections().filter(|(_, count)| *count > 0) {
            out.sample(name, &format!("{labels},reason=\"{reason}\""), count);
        }
    }

    let mut gauge = |name: &str, help: &str, value: fn(&FlowSchemaMetrics) -> i64| {
        out.family(name, "gauge", help);
        each(name, rows, out, value);
    };

    gauge(
        "apiserver_flowcontrol_current_executing_requests",
        "Number of executing requests.",
        |counts| counts.executing.load(Ordering::Relaxed),
    );

    gauge(
        "apiserver_flowcontrol_current_executing_seats",
        "Number of seats held by executing requests.",
        |counts| counts.executing_seats.load(Ordering::Relaxed),
    );

    gauge(
        "apiserver_flowcontrol_current_inqueue_requests",
        "Number of requests waiting in queues.",
        |counts| counts.waiting.load(Ordering::Relaxed),
    );

    gauge(
        "apiserver_flowcontrol_current_inqueue_seats",
        "Number of seats needed by waiting requests.",
        |counts| counts.waiting_seats.load(Ordering::Relaxed),
    );
}

fn each<T: Display>(
    name: &str,
    rows: &[FlowSeries],
    out: &mut MetricsPage,
    value: impl Fn(&FlowSchemaMetrics) -> T,
) {
    for (labels, counts) in rows {
        out.sample(name, labels, value(counts));
    }
}

fn durations(rows: &[FlowSeries], out: &mut MetricsPage) {
    let name = "apiserver_flowcontrol_request_wait_duration_seconds";
    out.family(name, "histogram", "Time that requests waited for seats.");

    for (labels, counts) in rows {
        histogram(
            name,
            &format!("{labels},execute=\"true\""),
            &counts.waited,
            seconds,
            out,
        );

        histogram(
            name,
            &format!("{labels},execute=\"false\""),
            &counts.waited_rejected,
            seconds,
            out,
        );
    }

    let name = "apiserver_flowcontrol_request_execution_seconds";

    out.family(
        name,
        "histogram",
        "Time that requests held seats. Watches hold them until the initial state is sent.",
    );

    for (labels, counts) in rows {
        histogram(
            name,
            &format!("{labels},type=\"regular\""),
            &counts.executed,
            seconds,
            out,
        );

        histogram(
            name,
            &format!("{labels},type=\"watch\""),
            &counts.executed_watches,
            seconds,
            out,
        );
    }
}

/// Selects a histogram of a FlowSchema.
type HistogramSelector = fn(&FlowSchemaMetrics) -> &FlowHistogram;

fn sizes(rows: &[FlowSeries], out: &mut MetricsPage) {
    let families: [(&str, &str, HistogramSelector); 3] = [
        (
            "work_estimated_seats",
            "Estimated number of seats per request.",
            |counts| &counts.seats,
        ),
        (
            "watch_count_samples",
            "Number of watches notified by a write.",
            |counts| &counts.watches,
        ),
        (
            "request_queue_length_after_enqueue",
            "Number of waiting requests after a request was added.",
            |counts| &counts.lengths,
        ),
    ];

    for (name, help, of) in families {
        let name = format!("apiserver_flowcontrol_{name}");
        out.family(&name, "histogram", help);

        for (labels, counts) in rows {
            histogram(&name, labels, of(counts), whole, out);
        }
    }
}

#[expect(clippy::cast_precision_loss, reason = "sums of histograms are far below 2^53")]
fn whole(value: u64) -> f64 {
    value as f64
}

fn seconds(nanoseconds: u64) -> f64 {
    whole(nanoseconds) / 1e9
}

/// Writes a histogram unless it is empty.
fn histogram(name: &str, labels: &str, of: &FlowHistogram, unit: fn(u64) -> f64, out: &mut MetricsPage) {
    let buckets = of.cumulative().map(|(bound, below)| (unit(bound), below));
    out.histogram(name, labels, buckets, unit(of.sum()), of.count());
}

fn seats(levels: &[SeatMetrics], out: &mut MetricsPage) {
    let mut gauge = |name: &str, help: &str, value: fn(&SeatMetrics) -> f64| {
        let name = format!("apiserver_flowcontrol_{name}");
        out.family(&name, "gauge", help);

        for seats in levels {
            out.sample(
                &name,
                &format!("priority_level=\"{}\"", seats.level),
                value(seats),
            );
        }
    };

    gauge(
        "nominal_limit_seats",
        "Number of seats by concurrency shares.",
        |seats| seats.nominal.into(),
    );

    gauge(
        "lower_limit_seats",
        "Number of seats that are never lent.",
        |seats| seats.min.into(),
    );

    gauge(
        "upper_limit_seats",
        "Number of seats including all that can be borrowed.",
        |seats| seats.max.into(),
    );

    gauge(
        "current_limit_seats",
        "Number of seats after lending and borrowing.",
        |seats| seats.now.into(),
    );

    gauge(
        "current_r",
        "Virtual time of the priority level, in seat-seconds per queue.",
        |seats| seats.virtual_time,
    );

    gauge(
        "demand_seats_high_watermark",
        "Highest number of held and awaited seats in the last period of borrowing.",
        |seats| seats.utilization.last_period.peak.into(),
    );

    gauge(
        "demand_seats_average",
        "Average number of held and awaited seats in the last period of borrowing.",
        |seats| seats.utilization.last_period.average,
    );

    gauge(
        "demand_seats_stdev",
        "Standard deviation of the held and awaited seats in the last period of borrowing.",
        |seats| seats.utilization.last_period.deviation,
    );

    gauge(
        "demand_seats_smoothed",
        "Sum of the average and the standard deviation of the demand, with a slow decay.",
        |seats| seats.utilization.last_period.smoothed,
    );
}

/// The labels before `priority_level`, and the histogram of a level that has them.
type TimingSeries = (&'static str, fn(&LevelUtilization) -> &TimingHistogram);

fn utilization(levels: &[SeatMetrics], out: &mut MetricsPage) {
    let mut family = |name: &str, help: &str, series: &[TimingSeries]| {
        let name = format!("apiserver_flowcontrol_{name}");
        out.family(&name, "histogram", help);

        for (phase, select) in series {
            for seats in levels {
                let labels = format!("{phase}priority_level=\"{}\"", seats.level);
                let histogram = select(&seats.utilization);
                out.histogram(
                    &name,
                    &labels,
                    histogram.cumulative(),
                    histogram.sum,
                    histogram.count(),
                );
            }
        }
    };

    family(
        "priority_level_seat_utilization",
        "Share of the seats that are held, observed in each nanosecond.",
        &[("phase=\"executing\",", |level| &level.seats)],
    );

    family(
        "priority_level_request_utilization",
        "Executing requests as a share of the seats, and waiting ones as a share of the queues, observed in each nanosecond.",
        &[
            ("phase=\"executing\",", |level| &level.executing),
            ("phase=\"waiting\",", |level| &level.waiting),
        ],
    );

    family(
        "demand_seats",
        "Held and awaited seats as a multiple of the seats, observed in each nanosecond.",
        &[("", |level| &level.demand)],
    );
}
