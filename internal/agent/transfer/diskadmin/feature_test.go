package diskadmin_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestFeaturesDependOnTheGuestAndItsStorages(t *testing.T) {
	agenttest.RequireQEMUImg(t)
	n := agenttest.NewNode(t)
	n.Put(model.NodePrefix+"n2", `{"name":"n2","nodeid":2}`)
	n.Storage("nas", "\tshared 1\n")
	n.Storage("local", "")
	testutil.Must(t, n.Create(100, "virtio0", "nas:0.001,format=qcow2"))
	testutil.Must(t, n.Create(101, "virtio0", "local:0.001,format=raw"))
	testutil.Must(t, n.Create(102, "virtio0", "nas:0.001,format=qcow2"))
	testutil.Must(t, n.Run(n.Member.Disks.MakeTemplate(t.Context(), 102, "")))
	for _, c := range []struct {
		id                     model.VMID
		feature, reason, nodes string
	}{
		{100, "snapshot", "", "n1 n2"},
		{100, "clone", "not a template", "n1 n2"},
		{101, "clone", "not a template", "n1"},
		{101, "copy", "", "n1"},
		{102, "clone", "", "n1 n2"},
		{102, "snapshot", "is a template", "n1 n2"},
	} {
		got := testutil.Value(n.Member.Disks.Feature(t.Context(), c.id, c.feature, ""))(t)
		supported := got.Reason == ""
		if supported != (c.reason == "") || !strings.Contains(got.Reason, c.reason) ||
			strings.Join(got.Nodes, " ") != c.nodes {
			t.Errorf("%s of guest %d: %+v, want reason %q on %s", c.feature, c.id, got, c.reason, c.nodes)
		}
	}
	if _, err := n.Member.Disks.Feature(t.Context(), 100, "copy", "missing"); err == nil {
		t.Error("a snapshot that does not exist can be copied")
	}
}
