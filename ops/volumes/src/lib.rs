//! Backups, restores and moves of the data in volumes. Servers run them; nodes only execute their orders.
