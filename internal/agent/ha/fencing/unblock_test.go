package fencing_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// The node restarts the guests whose Ceph connections were blocklisted when it sees the record.
func TestUnblockIsRecordedBeforeBlocklistEntryIsRemoved(t *testing.T) {
	n, _, _ := managerNode(t)
	dir := t.TempDir()
	removed := filepath.Join(dir, "removed")
	ceph := `#!/bin/sh
case "$*" in
*"blocklist ls") echo '[{"addr":"10.0.0.2:0/0","until":"2200-01-01T00:00:00.000000+0000"}]' ;;
*"blocklist rm"*) echo "$*" >>` + removed + " ;;\nesac\n"
	testutil.Must(t, os.WriteFile(filepath.Join(dir, "ceph"), []byte(ceph), 0o755))
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	n.Put(state.FenceCfgKey, "ceph: blocklist\n\tstorages fast\n\tconf "+filepath.Join(dir, "ceph.conf")+"\n")
	n.Put(model.ManagerKey, `{"node":"n1","term":1}`)
	// A liveness record holds a node's lease. Its epoch rises each time the node is fenced.
	n.Put(model.LivePrefix+"n2", `{"boot_id":"b","epoch":4,"seq":2}`)
	key := model.HAServedPrefix + "n2"
	serve := func() (record, commands string) {
		n.Member.Fencing.Unblock(t.Context(), n.Member.Cache.Snapshot(), "n2", 4)
		text, _ := os.ReadFile(removed) // it does not exist before the first removal
		return n.Get(key), string(text)
	}

	n.Store.OnTxn(func(txn store.Txn) error {
		if txn.Then[0].Key == key {
			return store.ErrClosed
		}
		return nil
	})
	if record, commands := serve(); record != "" || commands != "" {
		t.Errorf("without a working store, got the record %q and the commands %q, want neither", record, commands)
	}
	n.Store.OnTxn(nil)
	if record, commands := serve(); record == "" || !strings.Contains(commands, "blocklist rm 10.0.0.2:0/0") {
		t.Errorf("got the record %q and the commands %q, want a record and the removal of the node's entry",
			record, commands)
	}
}
