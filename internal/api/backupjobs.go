package api

// BackupDefaults completes the parameters of backup runs.
type BackupDefaults interface {
	// WithBackupDefaults adds the settings of vzdump.conf and the target's retention to params; see
	// vzdump.WithDefaults. The result names a storage or a dumpdir.
	WithBackupDefaults(params map[string]string) (map[string]string, error)
}
