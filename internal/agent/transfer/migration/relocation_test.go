package migration_test

import (
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/transfer/migration"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestATargetDeclinesAGuestThatItCouldNotStart(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.SetEpoch(1)
	n.Storage("nas", "\tshared 1\n")
	for conf, want := range map[string]string{
		"memory: 64\n": "",
		"memory: 64\nhookscript: nas:snippets/gone.sh\n":              "gone.sh",
		"memory: 64\nvirtio0: nas:100/vm-100-disk-0.raw\n":            "vm-100-disk-0.raw",
		"memory: 64\nnet0: virtio=BC:24:11:00:00:01,bridge=nowhere\n": "nowhere",
		"memory: 16777216\n": "memory",
	} {
		r := migration.CheckRequest{VMID: 100, Config: []byte(conf), Start: true, Handover: true}
		_, err := n.Member.MigrationTarget.Check(t.Context(), "n2", r)
		if want == "" {
			testutil.Must(t, err)
			continue
		}
		testutil.WantErrorWith(t, err, model.ErrUnavailable, want)
		if !migration.IsRefusal(err, "n1", 100) {
			t.Errorf("not a refusal: %v", err)
		}
	}
}
