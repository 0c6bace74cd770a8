package state

import (
	"context"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// A configuration file may come from elsewhere, and not be readable. What it said before stays in force: the manager keeps the last content
// that could be read in a record beside it, so that a restart, or another node, knows it too.

// readablePrefix + a file's path: the last content of it that could be read.
const readablePrefix = "ha/readable/"

// ReadableKey is the key of the last valid content of a configuration file.
func ReadableKey(file string) string { return readablePrefix + file[len(model.ConfigPrefix):] }

// Effective is a file of the mirror as [storecache.Decode] reads it, or, if it cannot be read, what it said before. The error means that nobody knows.
func Effective[T any](s storecache.Snapshot, key string, parse func([]byte) (T, error)) (storecache.Record[T], error) {
	rec, err := storecache.Decode(s, key, parse)
	if err == nil {
		return rec, nil
	}
	last, lastErr := storecache.Decode(s, ReadableKey(key), parse)
	if lastErr != nil || last.Revision == 0 {
		return rec, err
	}
	return last, nil
}

// ReadEffective is the same by linearizable reads.
func ReadEffective[T any](ctx context.Context, st store.Store, key string, parse func([]byte) (T, error)) (T, error) {
	var none T
	file, err := Read(ctx, st, key)
	if err != nil {
		return none, err
	}
	value, unreadable := parse(file.Value)
	if unreadable == nil {
		return value, nil
	}
	last, err := Read(ctx, st, ReadableKey(key))
	if err != nil {
		return none, err
	}
	if value, err = parse(last.Value); err != nil || last.ModRevision == 0 {
		return none, unreadable
	}
	return value, nil
}

// HAInputFiles are those by which HA decides, each with whether it can be read.
func HAInputFiles() map[string]func(storecache.Snapshot) error {
	return map[string]func(storecache.Snapshot) error{
		HAResourcesKey: readableBy(HAResourcesKey, pveconf.ParseHAResources),
		StorageCfgKey:  readableBy(StorageCfgKey, pveconf.ParseStorages),
		HARulesKey:     readableBy(HARulesKey, pveconf.ParseHARules),
		HAGroupsKey:    readableBy(HAGroupsKey, pveconf.ParseHAGroups),
		DatacenterKey:  func(s storecache.Snapshot) error { _, err := policyOf(s, DatacenterKey); return err },
	}
}

func readableBy[T any](key string, parse func([]byte) (T, error)) func(storecache.Snapshot) error {
	return func(s storecache.Snapshot) error {
		_, err := storecache.Decode(s, key, parse)
		return err
	}
}
