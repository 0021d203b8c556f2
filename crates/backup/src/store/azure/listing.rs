//! A page of Azure's List Blobs response.

use serde::{Deserialize, Serialize};

/// A previous version, a snapshot or a soft-deleted blob.
///
/// A copy is identified by its content, because its kind can change: a soft-deleted blob becomes a snapshot when its
/// name is used again.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RetainedCopy {
    /// The object's name in the store.
    pub(crate) object: String,
    /// The content's MD5 hash. Empty if another program uploaded the blob in blocks; all copies of an object that lack
    /// a hash compare as equal.
    pub(crate) md5: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Page {
    /// Has no default, so that a proxy's error page fails to parse instead of passing for an empty listing.
    pub(super) blobs: Entries,
    #[serde(default)]
    pub(super) next_marker: String,
}

#[derive(Debug, Deserialize)]
pub(super) struct Entries {
    #[serde(rename = "$value", default)]
    pub(super) entries: Vec<Entry>,
}

#[derive(Debug, Deserialize)]
pub(super) enum Entry {
    Blob(Fields),
    BlobPrefix(Fields),
}

/// A field that does not apply is absent or empty.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Fields {
    name: String,
    snapshot: String,
    deleted: String,
    version_id: String,
    is_current_version: String,
    properties: Properties,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Properties {
    #[serde(rename = "Content-MD5")]
    md5: String,
    #[serde(rename = "ResourceType")]
    resource_type: String,
}

impl Entry {
    /// Whether the account has a hierarchical namespace. Only such accounts list a resource type (file or directory).
    pub(super) fn is_in_hierarchical_namespace(&self) -> bool {
        let (Self::Blob(fields) | Self::BlobPrefix(fields)) = self;
        !fields.properties.resource_type.is_empty()
    }

    /// Returns `None` for a folder or a current blob.
    pub(super) fn into_retained_copy(self, root: &str) -> Option<RetainedCopy> {
        let Self::Blob(blob) = self else {
            return None;
        };
        let is_previous = !blob.version_id.is_empty() && blob.is_current_version != "true";
        let is_retained = is_previous || !blob.snapshot.is_empty() || blob.deleted == "true";
        let object = blob
            .name
            .strip_prefix(root)
            .unwrap_or(&blob.name)
            .to_owned();
        let md5 = blob.properties.md5;
        is_retained.then_some(RetainedCopy { object, md5 })
    }

    pub(super) fn into_folder(self, root: &str) -> Option<String> {
        let Self::BlobPrefix(folder) = self else {
            return None;
        };
        let name = folder.name.strip_prefix(root)?;
        Some(name.trim_end_matches('/').to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_copy_is_told_from_a_current_blob() {
        for (fields, is_retained) in [
            ("", false),
            ("<Snapshot /><Deleted>false</Deleted>", false),
            (
                "<VersionId>2</VersionId><IsCurrentVersion>true</IsCurrentVersion>",
                false,
            ),
            ("<VersionId>1</VersionId>", true),
            ("<Snapshot>1</Snapshot>", true),
            ("<Deleted>true</Deleted>", true),
        ] {
            let xml = format!(
                "\u{feff}<?xml version=\"1.0\"?><EnumerationResults ContainerName=\"c\"><Blobs>\
                 <BlobPrefix><Name>r&amp;d/a/</Name></BlobPrefix><Blob><Name>r&amp;d/b</Name>{fields}\
                 <Properties><Etag>0x1</Etag><Content-MD5>AA==</Content-MD5></Properties><OrMetadata /></Blob>\
                 </Blobs><NextMarker /></EnumerationResults>"
            );
            let page: Page = quick_xml::de::from_reader(xml.as_bytes()).unwrap();
            let [folder, blob] = <[Entry; 2]>::try_from(page.blobs.entries).unwrap();
            assert_eq!(folder.into_folder("r&d/").unwrap(), "a");
            let copy = blob
                .into_retained_copy("r&d/")
                .map(|it| format!("{} {}", it.object, it.md5));
            assert_eq!(copy.as_deref(), is_retained.then_some("b AA=="), "{fields}");
        }
    }

    #[test]
    fn another_document_is_not_an_empty_listing() {
        let parse = |xml: &str| quick_xml::de::from_str::<Page>(xml);
        parse("<EnumerationResults><Blobs/></EnumerationResults>").unwrap();
        parse("<html><body>Sign in</body></html>").unwrap_err();
    }
}
