package api

// MigrationChecks reports where a guest can be migrated.
type MigrationChecks interface{}
