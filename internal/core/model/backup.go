package model

// BackupFormat names the file format of configuration backups and snapshots.
const BackupFormat = "sauh-dump"

// BackupSignature begins every version of that format, once it is decompressed.
const BackupSignature = `{"format":"` + BackupFormat + `"`
