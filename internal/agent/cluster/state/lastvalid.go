package state

import (
	"context"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// A configuration file can be written by hand and be invalid. Its last valid version then stays in force. The HA
// manager keeps that version in a separate record, so that it survives restarts and is available on all nodes.

// lastValidPrefix + a file's path holds the file's last valid content.
const lastValidPrefix = "ha/readable/"

// LastValidKey returns the key of the last valid content of a configuration file.
func LastValidKey(file string) string { return lastValidPrefix + file[len(model.ConfigPrefix):] }

// Effective is [storecache.Decode], but falls back to the file's last valid version. It fails only if there is none.
func Effective[T any](s storecache.Snapshot, key string, parse func([]byte) (T, error)) (storecache.Record[T], error) {
	rec, err := storecache.Decode(s, key, parse)
	if err == nil {
		return rec, nil
	}
	last, lastErr := storecache.Decode(s, LastValidKey(key), parse)
	if lastErr != nil || last.Revision == 0 {
		return rec, err
	}
	return last, nil
}

// ReadEffective is [Effective] with linearizable reads.
func ReadEffective[T any](ctx context.Context, st store.Store, key string, parse func([]byte) (T, error)) (T, error) {
	var none T
	file, err := Read(ctx, st, key)
	if err != nil {
		return none, err
	}
	value, parseErr := parse(file.Value)
	if parseErr == nil {
		return value, nil
	}
	last, err := Read(ctx, st, LastValidKey(key))
	if err != nil {
		return none, err
	}
	if value, err = parse(last.Value); err != nil || last.ModRevision == 0 {
		return none, parseErr
	}
	return value, nil
}

// HAInputFiles returns the keys of the files that HA depends on, each with a function that validates the file.
func HAInputFiles() map[string]func(storecache.Snapshot) error {
	return map[string]func(storecache.Snapshot) error{
		HAResourcesKey: validator(HAResourcesKey, pveconf.ParseHAResources),
		StorageCfgKey:  validator(StorageCfgKey, pveconf.ParseStorages),
		HARulesKey:     validator(HARulesKey, pveconf.ParseHARules),
		HAGroupsKey:    validator(HAGroupsKey, pveconf.ParseHAGroups),
		DatacenterKey:  func(s storecache.Snapshot) error { _, err := policyOf(s, DatacenterKey); return err },
	}
}

func validator[T any](key string, parse func([]byte) (T, error)) func(storecache.Snapshot) error {
	return func(s storecache.Snapshot) error {
		_, err := storecache.Decode(s, key, parse)
		return err
	}
}
