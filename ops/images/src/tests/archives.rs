//! What is read from archives and directories, and how they are refused.

use std::os::unix::fs::symlink;

use tar::EntryType::{Fifo, GNULongName, Link, Symlink};

use super::*;

/// Each image as its name, its number of layers and of other blobs, and its omitted platforms; then the warnings. A failure is
/// its exit code and its text.
fn outcome(result: Result<(Vec<VerifiedImage>, Vec<String>), Failure>) -> String {
    let shown = |image: &VerifiedImage| {
        let layers = image.blobs.values().filter(|blob| blob.is_layer).count();
        assert!(image.blobs.contains_key(&image.digest));

        for (digest, blob) in &image.blobs {
            let mut bytes = Vec::new();
            std::io::copy(&mut blob.content.open().unwrap(), &mut bytes).unwrap();
            assert_eq!(digest_of(&bytes), *digest);
        }

        let omitted: String = image
            .omitted
            .iter()
            .map(|platform| format!(" -{platform}"))
            .collect();

        format!("{} {layers}+{}{omitted}", image.name, image.blobs.len() - layers)
    };

    match result {
        Ok((images, warnings)) => images
            .iter()
            .map(shown)
            .chain(warnings)
            .collect::<Vec<_>>()
            .join("; "),
        Err(failure) => format!("exit {}: {}", failure.code(), failure.summary()),
    }
}

/// An archive has the same outcome when it is read in its place, and as a compressed stream.
#[track_caller]
fn check(archive: &[u8], expected: &str) {
    for form in [
        archive.to_vec(),
        gzip(archive),
        zstd::encode_all(archive, 1).unwrap(),
    ] {
        compare(&outcome(read(&form, None)), expected);
    }
}

/// `…` stands for any text.
#[track_caller]
fn compare(outcome: &str, expected: &str) {
    match expected.split_once('…') {
        Some((start, part)) => assert!(outcome.starts_with(start) && outcome.contains(part), "{outcome}"),
        None => assert_eq!(outcome, expected),
    }
}

/// The form of `docker save` before version 25, with the layers `one`, `two` and `two` in these files.
fn saved(layers: [&str; 3]) -> Sample {
    let list = json!([{"Config": "config.json", "RepoTags": ["a:1", "r.io/b"], "Layers": layers}]);
    let config = config("linux/arm64", &["one", "two", "two"]);

    Sample::default()
        .file("1/layer.tar", "one")
        .file("2.tar", "two")
        .file("config.json", config)
        .file("./manifest.json", list.to_string())
}

#[test]
fn the_old_form_of_docker_has_links_and_compressed_layers() {
    let expected = "docker.io/library/a:1 2+2; r.io/b:latest 2+2";
    let sample = saved(["1/layer.tar", "2.tar", "3/layer.tar"]);

    check(
        &sample.clone().entry("3/layer.tar", Symlink, "../2.tar").tar(),
        expected,
    );

    check(
        &sample.clone().entry("3/layer.tar", Link, "./2.tar").tar(),
        expected,
    );

    check(
        &sample
            .clone()
            .file("3/layer.tar", "two")
            .file("index.json", r#"{"manifests": null}"#)
            .tar(),
        expected,
    );

    check(
        &saved(["1.tgz", "2.tar", "2.tar"])
            .file("1.tgz", gzip(b"one"))
            .tar(),
        expected,
    );

    let digest = |sample: Sample| read(&sample.tar(), None).unwrap().0.remove(0).digest;

    assert_eq!(
        digest(sample.file("3/layer.tar", "two")),
        digest(saved(["1/layer.tar", "2.tar", "2.tar"]))
    );
}

#[test]
fn an_index_beside_the_list_of_docker_counts_only_in_a_layout() {
    let absent = Sample::default().image("linux/amd64", &["other"]);
    let sample = saved(["1/layer.tar", "2.tar", "2.tar"]).listing(&[named(&absent, "r.io/c:1")]);
    check(&sample.tar(), "docker.io/library/a:1 2+2; r.io/b:latest 2+2");
    check(&sample.file("oci-layout", "{}").tar(), "exit 10…is missing");
}

#[test]
fn an_index_keeps_its_digest_without_attestations_and_absent_platforms() {
    let mut sample = Sample::default();
    let without_blobs = sample.image("linux/s390x", &["s390x"]);

    let entries = [
        sample.image("linux/amd64", &["base", "amd64"]),
        sample.image("linux/arm64", &["base", "arm64"]),
        sample.image("unknown/unknown", &["attestation"]),
        sample.image("windows/amd64", &["windows"]),
        Sample::default().image("linux/riscv64", &["riscv64"]),
        without_blobs,
    ];

    let index = sample.index(&entries);
    let mut referrer = Sample::default().image("linux/amd64", &["signature"]);
    referrer["annotations"] = json!({"io.containerd.manifest.subject": "sha256:0"});

    let sample = sample
        .without(&blob_name("s390x"))
        .without(&blob_name(&config("linux/s390x", &["s390x"])));

    let sample = sample.listing(&[named(&index, "r.io/a:1"), referrer]);

    check(
        &sample.tar(),
        "r.io/a:1 3+5 -linux/riscv64 -linux/s390x -windows/amd64",
    );

    assert_eq!(index["digest"], read(&sample.tar(), None).unwrap().0[0].digest);
    check(&sample.without(&blob_name("arm64")).tar(), "exit 10…is missing");
}

#[test]
fn platforms_without_one_index_get_one() {
    let mut sample = Sample::default();

    let [amd64, other, arm64] = [("linux/amd64", "a"), ("linux/amd64", "b"), ("linux/arm64", "c")]
        .map(|(on, layer)| sample.image(on, &[layer]));

    let inner = sample.index(std::slice::from_ref(&arm64));
    let outer = sample.index(&[amd64.clone(), inner]);

    let listed = |entries: &[&Value]| {
        sample
            .clone()
            .listing(
                &entries
                    .iter()
                    .map(|entry| named(entry, "r.io/a:1"))
                    .collect::<Vec<_>>(),
            )
            .tar()
    };

    check(&listed(&[&amd64, &arm64]), "r.io/a:1 2+5");
    check(&listed(&[&outer]), "r.io/a:1 2+5");
    check(&listed(&[&amd64, &other]), "exit 2…several of its images");

    let mixed = sample
        .clone()
        .listing(&[named(&amd64, "r.io/a:1"), named(&arm64, "r.io/b:1"), other])
        .tar();

    check(
        &mixed,
        "r.io/a:1 1+2; r.io/b:1 1+2; entries without a name are not pushed",
    );

    check(&sample.listing(&[amd64]).tar(), "exit 2…has no name");
}

#[test]
fn what_is_no_image_is_refused_as_such() {
    let mut sample = Sample::default();
    let windows = sample.image("windows/amd64", &["a"]);
    let config = sample.blob("application/vnd.cncf.helm.config.v1+json", "{}");

    let chart = sample.blob(
        MANIFEST,
        &json!({"schemaVersion": 2, "config": config, "layers": []}).to_string(),
    );

    for (archive, why) in [
        (Vec::new(), "it is empty"),
        (b"FROM scratch\n".to_vec(), "not a tar archive"),
        (vec![b'x'; 2000], "not a tar archive"),
        (vec![0; 4 << 20], "neither index.json nor manifest.json"),
        (
            Sample::default().entry("bin/sh", Symlink, "/bin/busybox").tar(),
            "neither index.json nor manifest.json",
        ),
        (
            Sample::default()
                .file("out/a.tar", Sample::layout(&["a"]).tar())
                .tar(),
            "but the archive \"out/a.tar\"",
        ),
        (Sample::default().listing(&[]).tar(), "list of images is empty"),
        (
            sample.clone().listing(&[named(&windows, "r.io/a:1")]).tar(),
            "only names \"windows/amd64\"",
        ),
        (
            sample.listing(&[named(&chart, "r.io/a:1")]).tar(),
            "no image for Linux",
        ),
    ] {
        check(&archive, &format!("exit 2…{why}"));
    }

    compare(&outcome(read(b"PK\x03\x04", None)), "exit 2…zip");

    compare(
        &outcome(read_path("/no/such/a.tar".as_ref(), None)),
        "exit 6…cannot read",
    );
}

#[test]
fn damage_is_named() {
    let layout = Sample::layout(&["one"]);
    let layer = blob_name("one");
    let mut header = layout.tar();
    header[1024] ^= 1;
    let old = saved(["1/layer.tar", "2.tar", "3"]);

    for (archive, why) in [
        (layout.clone().without(&layer).tar(), "is missing"),
        (layout.clone().file(&layer, "eno").tar(), "has the digest"),
        (
            layout.clone().file(&layer, "once").tar(),
            "has 4 bytes instead of 3",
        ),
        (
            layout.clone().without("index.json").file("index.json", "{").tar(),
            "index.json is invalid",
        ),
        (layout.clone().listing(&[]).tar(), "two entries \"index.json\""),
        (header, "the header after"),
        (old.clone().tar(), "\"3\" is missing"),
        (
            old.clone().file("3", "owt").tar(),
            "the layer \"3\" has the digest",
        ),
        (
            old.clone().file("3", gzip(b"owt")).tar(),
            "the layer \"3\" has the digest",
        ),
        (old.file("3", &gzip(b"two")[..15]).tar(), "cannot be decompressed"),
    ] {
        check(&archive, &format!("exit 10…{why}"));
    }
}

#[test]
fn no_part_of_an_archive_passes_for_the_whole() {
    let whole = Sample::layout(&["one"]).tar();

    // Readers need only the first of the two empty headers at the end.
    for size in (512..whole.len() - 512).step_by(256) {
        check(&whole[..size], "exit 10…cut off");
    }

    let compressed = gzip(&whole);

    for size in (2..compressed.len()).step_by(7).chain([compressed.len() - 1]) {
        compare(&outcome(read(&compressed[..size], None)), "exit 10…is damaged");
    }
}

#[test]
fn nothing_outside_the_archive_is_read() {
    let with = |kind, target: &str| {
        saved(["1/layer.tar", "2.tar", "a/b"])
            .entry("a/b", kind, target)
            .tar()
    };

    let mut digest = Sample::default().image("linux/amd64", &[]);
    digest["digest"] = json!("sha256:../../../etc/passwd");

    for (archive, why) in [
        (with(Symlink, "/etc/passwd"), "leads outside"),
        (with(Symlink, "../../2.tar"), "leads outside"),
        (with(Link, "../2.tar"), "leads outside"),
        (with(Symlink, "b"), "more than 8 links"),
        (with(Fifo, ""), "not a regular file"),
        (saved(["1/layer.tar", "2.tar", "../2.tar"]).tar(), "path outside"),
        (saved(["1/layer.tar", "2.tar", "/2.tar"]).tar(), "path outside"),
        (Sample::layout(&[]).file("a/../../b", "").tar(), "path outside"),
        (Sample::layout(&[]).file("/b", "").tar(), "path outside"),
        (
            Sample::default().listing(&[named(&digest, "r.io/a:1")]).tar(),
            "hexadecimal",
        ),
    ] {
        check(&archive, &format!("exit 10…{why}"));
    }
}

#[test]
fn sizes_and_nesting_are_limited() {
    let long_name = Sample::layout(&[])
        .entry("././@LongLink", GNULongName, vec![b'a'; 2 << 20])
        .file("a", "");

    check(&long_name.tar(), "exit 10…a header has more than 1 MiB");

    check(
        &Sample::default().file("index.json", vec![b' '; 5 << 20]).tar(),
        "exit 2…index.json has more than 4 MiB",
    );

    let mut huge = Header::new_gnu();
    huge.set_size(1 << 60);
    huge.set_cksum();
    compare(&outcome(read(huge.as_bytes(), None)), "exit 10…cut off");

    compare(
        &outcome(read(&gzip(huge.as_bytes()), None)),
        "exit 2…more than 256 GiB",
    );

    let one = Sample::default().file("a", "").tar();

    compare(
        &outcome(read(&gzip(&one[..512].repeat(1000)).repeat(51), None)),
        "exit 2…more than 50000 entries",
    );

    let layers: Vec<_> = (0..511).map(|number| number.to_string()).collect();
    let many = Sample::layout(&layers.iter().map(String::as_str).collect::<Vec<_>>());
    compare(&outcome(read(&many.tar(), None)), "exit 2…more than 511 layers");

    for (depth, width, expected) in [
        (4, 1, "r.io/a:1 1+2"),
        (5, 1, "exit 10…nested"),
        (4, 20, "exit 2…too many manifests"),
    ] {
        let mut sample = Sample::default();
        let mut top = sample.image("linux/amd64", &["a"]);

        for _ in 0..depth {
            top = sample.index(&vec![top; width]);
        }

        compare(
            &outcome(read(&sample.listing(&[named(&top, "r.io/a:1")]).tar(), None)),
            expected,
        );
    }
}

#[test]
fn directories_are_read_without_leaving_them() {
    let folder = tempfile::tempdir().unwrap();
    let [layout, flat] = ["layout", "flat"].map(|name| folder.path().join(name));
    std::fs::create_dir_all(layout.join("blobs/sha256")).unwrap();
    std::fs::create_dir(&flat).unwrap();
    let sample = Sample::layout(&["one"]);

    for (name, _, content) in &sample.0 {
        std::fs::write(layout.join(name), content).unwrap();
    }

    compare(&outcome(read_path(&layout, None)), "r.io/a:1 1+2");

    // The transport `dir` has the blobs at its top, and no name.
    let [config, layer, manifest, _] = &sample.0[..] else {
        panic!("four files")
    };

    let in_flat = |name: &str| flat.join(name.trim_start_matches("blobs/sha256/"));

    for (name, content) in [
        (&*config.0, &config.2),
        (&layer.0, &layer.2),
        ("manifest.json", &manifest.2),
    ] {
        std::fs::write(in_flat(name), content).unwrap();
    }

    compare(&outcome(read_path(&flat, Some("r.io/b:2"))), "r.io/b:2 1+2");

    let file = layout.join(&layer.0);
    std::fs::remove_file(&file).unwrap();
    symlink(in_flat(&layer.0), &file).unwrap();

    compare(
        &outcome(read_path(&layout, None)),
        "exit 2…leads outside the directory",
    );

    std::fs::remove_file(&file).unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, &file, rustix::fs::Mode::RWXU).unwrap();
    compare(&outcome(read_path(&layout, None)), "exit 10…not a regular file");
}
