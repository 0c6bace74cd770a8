package backup

// NoDefaults is an empty vzdump.conf.
type NoDefaults struct{}

// WithBackupDefaults implements api.BackupDefaults.
func (NoDefaults) WithBackupDefaults(p map[string]string) (map[string]string, error) { return p, nil }
