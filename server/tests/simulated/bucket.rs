//! The storage of backups in a simulation. It belongs to the thread, so it outlasts its cluster.

use bytes::Bytes;
use millpond_repository::{Error, Listed, MemoryObjects, Objects, Reply};
use millpond_runtime::{Rt, Runtime};
use std::{cell::Cell, ops::Range, rc::Rc, time::Duration};

/// The objects, and the faults of requests to them.
#[derive(Default)]
pub(crate) struct Bucket {
    pub(crate) objects: Rc<MemoryObjects>,
    /// Of a hundred requests, so many fail, and as many lose their reply.
    pub(crate) failures: Cell<u64>,
    pub(crate) puts: Cell<u64>,
    pub(crate) lost_replies: Cell<u64>,
}

thread_local! {
    static BUCKET: Rc<Bucket> = Rc::default();
}

impl Bucket {
    /// Returns the bucket of this thread, empty and without faults.
    pub(crate) fn fresh() -> Rc<Self> {
        let bucket = BUCKET.with(Rc::clone);
        bucket.objects.0.take();
        [&bucket.failures, &bucket.puts, &bucket.lost_replies].iter().for_each(|it| it.set(0));
        bucket
    }
}

/// Returns the way of a core to the bucket, whatever the URL.
pub(crate) fn open(rt: &Runtime, _url: &str) -> Rc<dyn Objects> {
    Rc::new(Link { rt: rt.clone(), bucket: BUCKET.with(Rc::clone) })
}

struct Link {
    rt: Runtime,
    bucket: Rc<Bucket>,
}

impl Link {
    fn send<'a, T: 'a>(
        &'a self,
        request: impl FnOnce(&'a MemoryObjects) -> Reply<'a, T> + 'a,
    ) -> Reply<'a, T> {
        let travel = async || {
            let is_lost = self.rt.rand() % 100 < self.bucket.failures.get();
            self.rt
                .sleep(Duration::from_millis(self.rt.rand() % if is_lost { 500 } else { 20 }))
                .await;
            if is_lost {
                Err(Error::Unavailable("the connection was reset".into()))
            } else {
                Ok(())
            }
        };
        Box::pin(async move {
            travel().await?;
            let reply = request(&self.bucket.objects).await;
            travel()
                .await
                .inspect_err(|_| self.bucket.lost_replies.update(|count| count + 1))
                .and(reply)
        })
    }
}

impl Objects for Link {
    fn create(&self, name: &str, contents: Bytes) -> Reply<'_, ()> {
        let name = name.to_owned();
        self.bucket.puts.update(|count| count + 1);
        self.send(move |objects| objects.create(&name, contents))
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> Reply<'_, Bytes> {
        let name = name.to_owned();
        self.send(move |objects| objects.get(&name, range))
    }

    fn list(&self, folder: &str) -> Reply<'_, Vec<Listed>> {
        let folder = folder.to_owned();
        self.send(move |objects| objects.list(&folder))
    }

    fn delete(&self, name: &str) -> Reply<'_, ()> {
        let name = name.to_owned();
        self.send(move |objects| objects.delete(&name))
    }
}
