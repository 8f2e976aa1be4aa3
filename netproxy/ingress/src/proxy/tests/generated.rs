//! Generated Ingresses and routes, which change step by step. A model says which requests their authors want checked, and none
//! of those may reach a backend: the test sends no password or certificate, from an address that no list allows, over HTTP.
//!
//! The models share no code with the controller or the proxy, and use no engine for regular expressions.

mod ingresses;
mod routes;

use std::ops::RangeInclusive;

use fastrand::Rng;

use super::cluster::IngressFixture;

const STEPS: usize = 8;
const REQUESTS_PER_STEP: usize = 24;

/// What the authors want for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// It must not reach a backend.
    Checked,
    /// It must reach one. A proxy that closes everything would otherwise pass.
    Served,
    /// The authors have not said, or a closed rule may take it.
    Unspecified,
}

/// A set of objects that changes.
trait World: std::fmt::Debug + Default {
    async fn start() -> IngressFixture;

    /// Creates, replaces or deletes one object.
    fn change(&mut self, rng: &mut Rng, cluster: &mut IngressFixture);

    /// A request in the form of [`IngressFixture::get`], and what must happen to it.
    fn request(&self, rng: &mut Rng) -> (String, Verdict);

    /// Whether the request may reach a backend of the namespace `b`.
    fn admits_other_namespace(&self) -> bool {
        false
    }
}

fn seeds() -> RangeInclusive<u64> {
    if std::env::var_os("KONTIKI_FULL").is_some() {
        1..=2000
    } else {
        1..=40
    }
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}

async fn check<W: World>() {
    let mut failures = Vec::new();
    let mut verdicts = Vec::new();

    for seed in seeds() {
        failures.extend(play::<W>(seed, &mut verdicts).await.err());
    }

    let first_lines: Vec<&str> = failures
        .iter()
        .filter_map(|failure| failure.lines().next())
        .collect();
    assert!(
        failures.is_empty(),
        "{}\n\n{}",
        first_lines.join("\n"),
        failures[0]
    );

    for wanted in [Verdict::Checked, Verdict::Served] {
        let count = verdicts.iter().filter(|verdict| **verdict == wanted).count();
        assert!(
            count * 25 > verdicts.len(),
            "only {count} of {} requests are {wanted:?}",
            verdicts.len()
        );
    }
}

async fn play<W: World>(seed: u64, verdicts: &mut Vec<Verdict>) -> Result<(), String> {
    let mut rng = Rng::with_seed(seed);
    let mut cluster = W::start().await;
    let mut world = W::default();

    for step in 1..=STEPS {
        world.change(&mut rng, &mut cluster);

        for _ in 0..REQUESTS_PER_STEP {
            let (request, verdict) = world.request(&mut rng);
            cluster.get(&request).await;
            let received = std::mem::take(&mut *cluster.received.lock().unwrap());
            let is_stolen = received.iter().any(|text| text.starts_with("from b/"));
            verdicts.push(verdict);

            let fault = match verdict {
                Verdict::Checked if !received.is_empty() => "reaches a backend unchecked",
                Verdict::Served if received.is_empty() => "reaches no backend",
                _ if is_stolen && !world.admits_other_namespace() => "reaches another namespace",
                _ => continue,
            };

            return Err(format!(
                "seed {seed}, step {step}: {request:?} {fault}\n{world:#?}"
            ));
        }
    }

    Ok(())
}

#[tokio::test]
async fn no_request_avoids_the_checks_of_ingresses() {
    check::<ingresses::Ingresses>().await;
}

#[tokio::test]
async fn no_request_avoids_the_filters_of_routes() {
    check::<routes::Routes>().await;
}
