use crate::*;
use bytes::Bytes;
use futures_lite::future::block_on;
use std::rc::Rc;

const KEY: Key = [7; 32];
const GROUPS: [u64; 2] = [16, 17];

/// A repository in memory, whose cuts are five seconds apart.
struct Rig {
    objects: Rc<MemoryObjects>,
    repository: Repository,
    manifest: Manifest,
    session: u64,
}

impl Rig {
    async fn with_cuts(count: u64) -> Result<Self> {
        let objects = Rc::new(MemoryObjects::default());
        let repository = Repository::create(objects.clone(), &KEY, 1).await?;
        let mut rig = Self { objects, repository, manifest: Manifest::default(), session: 0 };
        for _ in 0..count {
            rig.grow().await?;
        }
        Ok(rig)
    }

    /// Adds a block to each log.
    async fn grow(&mut self) -> Result<()> {
        let (sequence, cut) = (self.manifest.cut, self.manifest.cut + 1);
        let frames = GROUPS.map(|group| {
            let batches = vec![Bytes::from(format!("{group} {sequence}"))];
            let block = Block { group, generation: 1, sequence, cut, batches, ..Block::default() };
            self.repository.cipher.seal(&block)
        });
        let object = ObjectId { cut, nonce: 0, bytes: frames.concat().len() as u64 };
        self.repository.write_object(&object.name(), frames.concat().into()).await?;
        let change = |(group, at, frame): (u64, usize, &Vec<u8>)| {
            let (at, bytes, first_block) = (at as u64, frame.len() as u64, sequence);
            let extent =
                Extent { object, at, bytes, first_block, end_block: cut, cut, ..<_>::default() };
            Merged { group, generation: 1, extents: vec![extent] }
        };
        let parts = [(GROUPS[0], 0, &frames[0]), (GROUPS[1], frames[0].len(), &frames[1])];
        self.commit(parts.map(change).into()).await
    }

    async fn commit(&mut self, changes: Vec<Merged>) -> Result<()> {
        let number = self.manifest.cut + 1;
        let time_ms = number as i64 * 5000;
        let generation = |Merged { group, generation, extents }| Generation {
            group,
            number: generation,
            first_point: 1,
            extents,
            ..Generation::default()
        };
        let cut = Cut {
            number,
            checkpoint: 1,
            time_ms,
            first_ms: 5000,
            points: vec![Point { cut: number, time_ms, groups_end: 18, session: self.session }],
            generations: changes.into_iter().map(generation).collect(),
            ..Cut::default()
        };
        self.repository.write_cut(number, self.repository.cipher.seal(&cut).into()).await?;
        self.manifest.apply(cut);
        Ok(())
    }

    async fn merge(&self, object: ObjectId, avoided: &[String]) -> Result<Vec<Merged>> {
        let planned = plan_merge(&self.manifest, &avoided.iter().cloned().collect());
        merge(&self.repository, object, planned, async |frames| frames.check()).await
    }

    async fn faults(&self) -> Vec<Error> {
        let verified = async {
            let repository = Repository::open(self.objects.clone(), &KEY).await?;
            Ok(verify(&repository, &mut |_| ()).await?.1)
        };
        verified.await.unwrap_or_else(|error| vec![error])
    }
}

async fn batches(repository: &Repository, group: u64) -> Result<Vec<Bytes>> {
    let manifest = repository.load().await?;
    let mut reader = Reader::new(repository, manifest.generation(group, 1).expect("it exists"), 0);
    let mut all = Vec::new();
    while let Some(frame) = reader.next().await? {
        all.extend(frame.open(&repository.cipher)?.batches);
    }
    Ok(all)
}

#[test]
fn verify_names_the_object_of_any_changed_byte_and_any_missing_one() -> Result<()> {
    block_on(async {
        let rig = Rig::with_cuts(3).await?;
        assert_eq!(rig.faults().await, []);
        let whole = rig.objects.0.borrow().clone();
        for (name, contents) in &whole {
            let mut variants = Vec::from_iter((0..contents.len()).flat_map(|at| {
                let mut changed = contents.to_vec();
                changed[at] ^= 1;
                [Some(changed.into()), Some(contents.slice(..at))]
            }));
            variants.push(Some([&contents[..], b"x"].concat().into()));
            // Nothing in a repository names its last cut.
            variants.extend((name != "cuts/000000000003").then_some(None));
            let siblings =
                whole.iter().filter(|(other, _)| *other != name && other[..4] == name[..4]);
            variants.extend(siblings.map(|(_, other)| Some(other.clone())));
            for variant in variants {
                let mut objects = whole.clone();
                objects.remove(name);
                objects.extend(variant.clone().map(|it| (name.clone(), it)));
                rig.objects.0.replace(objects);
                let faults = rig.faults().await;
                assert!(
                    faults.iter().any(|it| it.to_string().contains(name)),
                    "{name} as {variant:?}: {faults:?}"
                );
            }
        }
        Ok(())
    })
}

#[test]
fn wrong_key_and_other_cluster_are_refused() -> Result<()> {
    block_on(async {
        let rig = Rig::with_cuts(1).await?;
        assert_eq!(
            Repository::open(rig.objects.clone(), &[8; 32]).await.err(),
            Some(Error::WrongKey)
        );
        let other = Repository::create(rig.objects.clone(), &KEY, 2).await.err();
        assert!(other.is_some_and(|it| it.to_string().contains("another cluster")));
        Ok(())
    })
}

#[test]
fn merge_keeps_the_blocks_and_frees_their_objects() -> Result<()> {
    block_on(async {
        let mut rig = Rig::with_cuts(70).await?;
        let before = batches(&rig.repository, GROUPS[1]).await?;
        let object = ObjectId { cut: 71, nonce: 1, bytes: 0 };
        let merged = rig.merge(object, &[]).await?;
        rig.commit(merged).await?;
        assert!(rig.manifest.generations().all(|it| it.extents.len() == 2 + 6));
        let unneeded = garbage(&rig.repository, &rig.manifest).await?;
        assert_eq!(unneeded.len(), 64);
        rig.objects.0.borrow_mut().retain(|name, _| !unneeded.contains(name));
        assert_eq!((before.len(), rig.faults().await), (70, vec![]));
        assert_eq!(batches(&rig.repository, GROUPS[1]).await?, before);
        Ok(())
    })
}

#[test]
fn copy_follows_its_source_and_refuses_damage() -> Result<()> {
    block_on(async {
        let (mut rig, other) = (Rig::with_cuts(2).await?, Rc::new(MemoryObjects::default()));
        for _ in 0..3 {
            rig.grow().await?;
            copy(&rig.repository, other.clone(), false, &mut |_| ()).await?;
        }
        rig.grow().await?;
        let last = ObjectId { cut: 6, ..ObjectId::default() }.name();
        rig.objects.0.borrow_mut().insert(last, "other".into());
        let refused = copy(&rig.repository, other.clone(), false, &mut |_| ()).await;
        assert!(matches!(refused, Err(Error::Damaged { .. })));
        let copied = Repository::open(other, &KEY).await?;
        assert_eq!(batches(&copied, GROUPS[0]).await?.len(), 5);
        assert_eq!(verify(&copied, &mut |_| ()).await?.1, []);
        Ok(())
    })
}

#[test]
fn thinned_points_restore_the_same_times() -> Result<()> {
    let dense = block_on(Rig::with_cuts(1000))?.manifest;
    let mut thinned = Manifest::default();
    thinned.apply(dense.to_checkpoint());
    for time_ms in (5000..=5_000_000).step_by(997) {
        let [exact, coarse] = [&dense, &thinned].map(|it| it.moment(Some(time_ms), false));
        let (exact, coarse) = (exact?, coarse?);
        assert_eq!(exact.cut, (time_ms as u64).div_ceil(5000));
        assert!(
            (exact.cut..exact.cut + 12).contains(&coarse.cut)
                && coarse.settled_cut <= exact.settled_cut
        );
    }
    assert!([4999, 5_000_001].iter().all(|ms| thinned.moment(Some(*ms), false).is_err()));
    Ok(())
}

/// Changes the last byte of an object.
fn damage(objects: &MemoryObjects, name: &str) {
    objects.0.borrow_mut().entry(name.into()).and_modify(|old| {
        let mut new = old.to_vec();
        new[old.len() - 1] ^= 1;
        *old = new.into();
    });
}

#[test]
fn loss_of_the_last_cuts_is_noticed_and_not_copied() -> Result<()> {
    block_on(async {
        let (rig, other) = (Rig::with_cuts(5).await?, Rc::new(MemoryObjects::default()));
        rig.objects.0.borrow_mut().retain(|name, _| !("cuts/000000000004".."d").contains(&&**name));
        let missing = Error::Missing("cuts/000000000004".into());
        assert_eq!(copy(&rig.repository, other, false, &mut |_| ()).await, Err(missing.clone()));
        assert_eq!(rig.faults().await, [missing]);
        Ok(())
    })
}

#[test]
fn copy_repairs_its_destination() -> Result<()> {
    block_on(async {
        let (rig, other) = (Rig::with_cuts(2).await?, Rc::new(MemoryObjects::default()));
        copy(&rig.repository, other.clone(), false, &mut |_| ()).await?;
        let copied = Repository::open(other.clone(), &KEY).await?;
        let data = ObjectId { cut: 1, ..ObjectId::default() }.name();
        for (name, repairs) in [("cuts/000000000002", false), (&data, true)] {
            damage(&other, name);
            assert_ne!(verify(&copied, &mut |_| ()).await?.1, []);
            copy(&rig.repository, other.clone(), repairs, &mut |_| ()).await?;
            assert_eq!(verify(&copied, &mut |_| ()).await?.1, []);
        }
        Ok(())
    })
}

#[test]
fn merge_neither_spreads_damage_nor_stops_at_it() -> Result<()> {
    block_on(async {
        let rig = Rig::with_cuts(40).await?;
        let [damaged, new] = [2, 41].map(|cut| ObjectId { cut, ..ObjectId::default() });
        damage(&rig.objects, &damaged.name());
        let refused = rig.merge(new, &[]).await;
        assert!(matches!(refused, Err(Error::Damaged { name, .. }) if name == damaged.name()));
        assert_eq!(rig.merge(new, &[damaged.name()]).await?.len(), GROUPS.len());
        Ok(())
    })
}

#[test]
fn times_of_a_pause_are_refused_also_after_thinning() -> Result<()> {
    block_on(async {
        let mut rig = Rig::with_cuts(15).await?;
        rig.session = 1;
        for _ in 0..900 {
            rig.commit(Vec::new()).await?;
        }
        rig.manifest.apply(rig.manifest.to_checkpoint());
        let is_restorable = |ms| rig.manifest.moment(Some(ms), false).is_ok();
        assert_eq!([75_000, 75_001, 79_999, 80_000].map(is_restorable), [true, false, false, true]);
        Ok(())
    })
}
