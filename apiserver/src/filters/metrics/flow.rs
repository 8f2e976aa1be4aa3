//! Metrics of API priority and fairness.
//!
//! Upstream: `k8s.io/apiserver/pkg/util/flowcontrol/metrics`.

use crate::filters::flow_control::{
    FlowControl, FlowSchemaMetrics, LevelUtilization, SeatMetrics, TimingHistogram,
};
use std::sync::atomic::{AtomicI64, Ordering};
use values::metrics::{Histogram, Scrape};

/// The labels of a FlowSchema and its counters.
type FlowSeries<'a> = ([(&'static str, &'a str); 2], &'a FlowSchemaMetrics);

/// A further label, if there is one, and the histogram of a FlowSchema that has it.
type HistogramSeries = (
    Option<(&'static str, &'static str)>,
    fn(&FlowSchemaMetrics) -> &Histogram,
);

/// The value of the label `phase`, if there is one, and the histogram of a level that has it.
type TimingSeries = (Option<&'static str>, fn(&LevelUtilization) -> &TimingHistogram);

pub(super) fn write(flow: &FlowControl, out: &mut Scrape) {
    let counts = flow.counts();

    let rows: Vec<FlowSeries<'_>> = counts
        .iter()
        .map(|(schema, level, counts)| {
            (
                [
                    ("flow_schema", schema.as_str()),
                    ("priority_level", level.as_str()),
                ],
                &**counts,
            )
        })
        .collect();

    requests(&rows, out);
    histograms(&rows, out);

    let levels = flow.seats();
    seats(&levels, out);
    utilization(&levels, out);
}

fn requests(rows: &[FlowSeries<'_>], out: &mut Scrape) {
    let name = "apiserver_flowcontrol_dispatched_requests_total";
    let family = out.counters(name, "Number of requests that got seats.");

    for (labels, counts) in rows {
        family.add(labels, counts.dispatched.load(Ordering::Relaxed));
    }

    let name = "apiserver_flowcontrol_rejected_requests_total";
    let family = out.counters(name, "Number of rejected requests.");

    for ([schema, level], counts) in rows {
        for (reason, count) in counts.rejections().filter(|(_, count)| *count > 0) {
            family.add(&[*schema, *level, ("reason", reason)], count);
        }
    }

    let mut gauge = |name: &str, help: &str, select: fn(&FlowSchemaMetrics) -> &AtomicI64| {
        let family = out.gauges(&format!("apiserver_flowcontrol_current_{name}"), help);

        for (labels, counts) in rows {
            family.add(labels, select(counts).load(Ordering::Relaxed));
        }
    };

    gauge("executing_requests", "Number of executing requests.", |counts| {
        &counts.executing
    });
    gauge(
        "executing_seats",
        "Number of seats held by executing requests.",
        |counts| &counts.executing_seats,
    );
    gauge(
        "inqueue_requests",
        "Number of requests waiting in queues.",
        |counts| &counts.waiting,
    );
    gauge(
        "inqueue_seats",
        "Number of seats needed by waiting requests.",
        |counts| &counts.waiting_seats,
    );
}

fn histograms(rows: &[FlowSeries<'_>], out: &mut Scrape) {
    let mut histogram = |name: &str, help: &str, series: &[HistogramSeries]| {
        let family = out.histograms(&format!("apiserver_flowcontrol_{name}"), help);

        for (labels, counts) in rows {
            for (further, select) in series {
                family.add_histogram(&[&labels[..], further.as_slice()].concat(), select(counts));
            }
        }
    };

    histogram(
        "request_wait_duration_seconds",
        "Time that requests waited for seats.",
        &[
            (Some(("execute", "true")), |counts| &counts.waited),
            (Some(("execute", "false")), |counts| &counts.waited_rejected),
        ],
    );

    histogram(
        "request_execution_seconds",
        "Time that requests held seats. Watches hold them until the initial state is sent.",
        &[
            (Some(("type", "regular")), |counts| &counts.executed),
            (Some(("type", "watch")), |counts| &counts.executed_watches),
        ],
    );

    histogram(
        "work_estimated_seats",
        "Estimated number of seats per request.",
        &[(None, |counts| &counts.seats)],
    );

    histogram(
        "watch_count_samples",
        "Number of watches notified by a write.",
        &[(None, |counts| &counts.watches)],
    );

    histogram(
        "request_queue_length_after_enqueue",
        "Number of waiting requests after a request was added.",
        &[(None, |counts| &counts.lengths)],
    );
}

fn seats(levels: &[SeatMetrics], out: &mut Scrape) {
    let mut gauge = |name: &str, help: &str, value: fn(&SeatMetrics) -> f64| {
        let family = out.gauges(&format!("apiserver_flowcontrol_{name}"), help);

        for seats in levels {
            family.add(&[("priority_level", &seats.level)], value(seats));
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

fn utilization(levels: &[SeatMetrics], out: &mut Scrape) {
    let mut family = |name: &str, help: &str, series: &[TimingSeries]| {
        let family = out.histograms(&format!("apiserver_flowcontrol_{name}"), help);

        for (phase, select) in series {
            for seats in levels {
                let mut labels: Vec<_> = phase.iter().map(|phase| ("phase", *phase)).collect();
                labels.push(("priority_level", &seats.level));
                let histogram = select(&seats.utilization);
                family.add_buckets(&labels, histogram.bounds, &histogram.buckets, histogram.sum);
            }
        }
    };

    family(
        "priority_level_seat_utilization",
        "Share of the seats that are held, observed in each nanosecond.",
        &[(Some("executing"), |level| &level.seats)],
    );

    family(
        "priority_level_request_utilization",
        "Executing requests as a share of the seats, and waiting ones as a share of the queues, observed in each nanosecond.",
        &[
            (Some("executing"), |level| &level.executing),
            (Some("waiting"), |level| &level.waiting),
        ],
    );

    family(
        "demand_seats",
        "Held and awaited seats as a multiple of the seats, observed in each nanosecond.",
        &[(None, |level| &level.demand)],
    );
}
