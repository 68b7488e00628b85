//! Bookies and their lists, in memory and on disk.

mod memory {
    use std::sync::Arc;

    use georepl_storage::{BookieId, MemoryBookieRegistry, MemoryBookies};
    use georepl_tests::conformance::{bookies::Asker, registry};

    georepl_tests::bookie_conformance!(((), one()));

    fn one() -> Asker {
        Asker::new(Arc::new(MemoryBookies::new(["b1".into()])), "b1".into())
    }

    #[tokio::test]
    async fn bookies_are_listed_while_they_serve() {
        let ids = ["b1", "b2"].map(BookieId::from);
        let list = MemoryBookieRegistry::new(ids.clone());
        let bookies = Arc::new(MemoryBookies::new(ids.clone()));
        let lose = async || list.unregister(&ids[0]);
        registry::bookies_are_listed_while_they_serve(&list, bookies, &ids, lose).await;
    }
}

mod on_disk {
    use georepl_storage::{AddKind, BookieId, Storage};
    use georepl_tests::conformance::{bookies::Asker, registry};
    use tempfile::TempDir;

    georepl_tests::bookie_conformance!(one().await);

    async fn one() -> ((Storage, TempDir), Asker) {
        let directory = tempfile::tempdir().expect("there is room");
        let storage = Storage::embedded(directory.path()).await.expect("it is empty");
        let first = Asker::new(storage.transport().clone(), "b1".into());
        ((storage, directory), first)
    }

    #[tokio::test]
    async fn bookies_are_listed_while_they_serve() {
        let ((storage, directory), first) = one().await;
        let ids = ["b1", "b2", "b3", "b4"].map(BookieId::from);
        let lose = async || {
            std::fs::remove_file(directory.path().join("bookie-b1.redb")).expect("it is there");
            first.ask(first.add(0, AddKind::Normal)).await.expect_err("its file is gone");
        };
        let (list, bookies) = (&**storage.registry(), storage.transport().clone());
        registry::bookies_are_listed_while_they_serve(list, bookies, &ids, lose).await;
    }
}
