package agent_test

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/dump"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestABackupForAnUnencryptedStorageHasNoSecretsAndIsRestored(t *testing.T) {
	testutil.Slow(t, "waits for the leases of the lost cluster")
	if !inOwnNamespaces(t) {
		return
	}
	ctx, n1 := t.Context(), newCluster(t, 1)[0]
	for _, key := range []string{model.ConfigPrefix + "priv/storage/repo.pw", "heartbeat-key"} {
		n1.put(key, "hidden")
	}
	secrets := func(file []byte) int {
		d := testutil.Value(dump.Read(bytes.NewReader(file)))(t)
		return len(slices.DeleteFunc(d.KVs, func(kv store.KV) bool {
			return string(kv.Value) != "hidden" && !bytes.Contains(kv.Value, []byte("PRIVATE KEY"))
		}))
	}
	plain := testutil.Value(n1.agent.Recovery.ClusterDump(ctx, false))(t)
	if full := testutil.Value(n1.agent.Recovery.ClusterDump(ctx, true))(t); secrets(plain) != 0 || secrets(full) != 3 {
		t.Fatalf("the backups have %d and %d secrets", secrets(plain), secrets(full))
	}
	fresh, request := newMachine(t, 2), api.RestoreRequest{NodeName: "n1"}
	if _, err := fresh.Restore(ctx, request, plain); err == nil ||
		!strings.Contains(err.Error(), "while other nodes of the cluster remain") {
		t.Errorf("a restore while the cluster runs: %v", err)
	}
	formerCA := n1.get(state.CACertKey)
	n1.stop()

	plan := testutil.Value(fresh.Restore(ctx, request, plain))(t)
	fresh.awaitMembership(true)
	fresh.wantNotes("before")
	if fresh.get(state.CACertKey) == formerCA ||
		!strings.Contains(strings.Join(plan.Warnings, "\n"), "has no secrets") {
		t.Errorf("the CA is unchanged, or a warning is missing in %q", plan.Warnings)
	}
	newMachine(t, 3).join(fresh)
}
