//! Implements Services with nftables rules. Every change is one transaction.

use std::collections::BTreeMap;
use std::io;

use super::{InSync, Plane};
use crate::compile::nftables::{
    Element, Field, LOOPS, Networks, TABLE, TableObjects, Transaction, base, table_objects,
};
use crate::diff::{Change, stale_flows};
use crate::kernel::{Nft, Tables, delete_flows};
use crate::model::Frontend;

/// Implements Services with nftables rules.
#[derive(Debug)]
pub struct NftablesPlane {
    tables: Tables,
    networks: Vec<Networks>,
    loops: Loops,
    in_sync: InSync,
}

/// For each address in the set [`LOOPS`], the number of Services that need it.
#[derive(Debug, Default)]
struct Loops(BTreeMap<Field, usize>);

impl Loops {
    /// Counts the objects of one Service, and returns them without those that another Service needs too.
    fn count(&mut self, mut objects: TableObjects, is_added: bool) -> TableObjects {
        objects.elements.retain(|Element { set, key, .. }| {
            if set != LOOPS {
                return true;
            }
            let users = self.0.entry(key[0]).or_default();
            if is_added {
                *users += 1;
                return *users == 1;
            }
            *users = users.checked_sub(1).expect("an element is counted while a Service needs it");
            *users == 0 && self.0.remove(&key[0]).is_some()
        });
        objects
    }
}

impl NftablesPlane {
    /// Creates a plane for pods with addresses in `networks`, in the network namespace of the calling thread.
    ///
    /// # Errors
    /// The kernel does not support netfilter.
    pub fn open(networks: Vec<Networks>) -> io::Result<Self> {
        Ok(Self { tables: Tables::open()?, networks, loops: Loops::default(), in_sync: InSync::default() })
    }

    /// Sends `changes` in one transaction. With `fixed` frontends, the table is replaced.
    async fn send(&mut self, fixed: Option<&[Frontend]>, changes: &[Change]) -> io::Result<()> {
        let mut transaction = Transaction::new(TABLE);
        for networks in &self.networks {
            // All Services are compared at once, because an address or a port can pass from one to another.
            let [mut old, mut new]: [TableObjects; 2] = Default::default();
            for change in changes {
                old.merge(self.loops.count(table_objects(&change.old, networks), false));
            }
            for change in changes {
                new.merge(self.loops.count(table_objects(&change.new, networks), true));
            }
            if let Some(fixed) = fixed {
                new.merge(self.loops.count(table_objects(fixed, networks), true));
                transaction.before.push_str(&base(networks));
                transaction.after.push_str(&Nft.affinities(networks.family, &new).await?);
            }
            transaction.change(networks.family, &old, &new);
        }
        self.tables.commit(&transaction).await?;
        delete_flows(changes.iter().flat_map(stale_flows).collect()).await;
        self.in_sync.confirm();
        Ok(())
    }
}

impl Plane for NftablesPlane {
    async fn reset(&mut self, fixed: &[Frontend], changes: &[Change]) -> io::Result<()> {
        self.in_sync.begin_reset();
        self.loops = Loops::default();
        self.send(Some(fixed), changes).await
    }

    async fn change(&mut self, changes: &[Change]) -> io::Result<()> {
        self.in_sync.begin();
        self.send(None, changes).await
    }

    fn sent_bytes(&self) -> u64 {
        self.tables.sent_bytes()
    }
}
