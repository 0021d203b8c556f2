// Does what a storage account's owner would do, with Microsoft's client. CONNECTION holds the connection string.
const fs = require("node:fs");
const path = require("node:path");
const { ContainerClient, ContainerSASPermissions } = require("@azure/storage-blob");

const container = new ContainerClient(process.env.CONNECTION, "backups");

async function forEachBlob(action) {
  for await (const { name } of container.listBlobsFlat()) {
    await action(container.getBlobClient(name));
  }
}

const commands = {
  create: () => container.create(),
  async "sas-url"(letters) {
    const permissions = ContainerSASPermissions.parse(letters);
    console.log(await container.generateSasUrl({ permissions, expiresOn: new Date(Date.now() + 86_400_000) }));
  },
  list: () => forEachBlob((blob) => console.log(blob.name)),
  snapshot: () => forEachBlob((blob) => blob.createSnapshot()),
  "delete-snapshots": () => forEachBlob((blob) => blob.deleteIfExists({ deleteSnapshots: "only" })),
  async mirror(directory) {
    for (const name of fs.readdirSync(directory, { recursive: true })) {
      const file = path.join(directory, name);
      if (fs.statSync(file).isFile()) await container.getBlockBlobClient(name).uploadFile(file);
    }
    await forEachBlob((blob) => fs.existsSync(path.join(directory, blob.name)) || blob.delete());
  },
  download: (directory) =>
    forEachBlob((blob) => {
      const file = path.join(directory, blob.name);
      fs.mkdirSync(path.dirname(file), { recursive: true });
      return blob.downloadToFile(file);
    }),
};

commands[process.argv[2]](process.argv[3]);
