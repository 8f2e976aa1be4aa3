//! Distributes the seats of a server among priority levels.

/// Concurrency limit of a server: the sum of upstream's limits for mutating and read-only requests.
pub(super) const TOTAL: u32 = 600;
/// Percentage of a level's seats that one request may take.
const REQUEST_PERCENT: u32 = 15;

/// The seat limits of a level.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct SeatLimits {
    /// Seats by concurrency shares.
    pub(super) nominal: u32,
    /// Seats that are never lent.
    pub(super) min: u32,
    /// Seats including all that may be borrowed.
    pub(super) max: u32,
}

impl SeatLimits {
    /// The limits of a level with `shares` of `sum` shares of `total` seats. `lendable` and `borrowing` are
    /// percentages; without a borrowing limit, a level can borrow all seats.
    pub(super) fn of(total: u32, shares: u32, sum: u32, lendable: u32, borrowing: Option<u32>) -> Self {
        let nominal = (total * shares).div_ceil(sum.max(1));
        let lent = (nominal * lendable.min(100) + 50) / 100;
        let max = borrowing.map_or(total, |percent| nominal + (nominal * percent + 50) / 100);

        Self {
            nominal,
            min: nominal - lent,
            max: max.max(nominal),
        }
    }

    /// Seat limit of one request, if its flow uses `hand` queues.
    pub(super) fn request_max(self, hand: usize) -> u32 {
        let of_hand = self.nominal / u32::try_from(hand).unwrap_or(u32::MAX).max(1);
        (self.nominal * REQUEST_PERCENT).div_ceil(100).min(of_hand).max(1)
    }
}

/// Distributes seats by recent demand. All levels get the same fraction of their demand, but not less than
/// their minimum and not more than their maximum.
pub(super) fn allocate(total: u32, levels: &[(SeatLimits, u32)]) -> Vec<u32> {
    let given = |part: f64| -> Vec<f64> {
        let one = |(share, wanted): &(SeatLimits, u32)| {
            let target = f64::from((*wanted).max(share.min).max(1));
            (target * part).clamp(f64::from(share.min), f64::from(share.max))
        };

        levels.iter().map(one).collect()
    };

    // The nominal seats are rounded up and can exceed the total; levels keep them.
    let nominal: u32 = levels.iter().map(|(share, _)| share.nominal).sum();
    let total = f64::from(total.max(nominal));
    let mut low = 0.0;
    let mut high = total;

    for _ in 0..64 {
        let middle = f64::midpoint(low, high);

        if given(middle).iter().sum::<f64>() > total {
            high = middle
        } else {
            low = middle
        }
    }

    given(low).into_iter().map(rounded).collect()
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "seats lie between 0 and their total"
)]
fn rounded(seats: f64) -> u32 {
    seats.round().max(1.0) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seats_are_rounded_up_and_limits_follow_percentages() {
        let system = SeatLimits::of(600, 30, 245, 33, None);

        assert_eq!(
            system,
            SeatLimits {
                nominal: 74,
                min: 50,
                max: 600
            }
        );

        let bounded = SeatLimits::of(600, 10, 245, 0, Some(50));

        assert_eq!(
            bounded,
            SeatLimits {
                nominal: 25,
                min: 25,
                max: 38
            }
        );
    }

    #[test]
    fn idle_seats_are_lent_up_to_the_minimum() {
        let busy = SeatLimits::of(600, 100, 200, 50, None);
        let idle = SeatLimits::of(600, 100, 200, 50, None);
        assert_eq!(allocate(600, &[(busy, 300), (idle, 300)]), [300, 300]);
        assert_eq!(allocate(600, &[(busy, 900), (idle, 0)]), [450, 150]);
        let bounded = SeatLimits { max: 330, ..busy };
        assert_eq!(allocate(600, &[(bounded, 900), (idle, 0)]), [330, 270]);
    }

    #[test]
    fn a_request_gets_a_part_of_the_seats() {
        let share = |nominal| SeatLimits {
            nominal,
            min: 0,
            max: 0,
        };

        assert_eq!(
            [5, 50, 49].map(|nominal| share(nominal).request_max(8)),
            [1, 6, 6]
        );

        assert_eq!(share(100).request_max(4), 15);
    }
}
