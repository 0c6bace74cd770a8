package server_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/core/limits"
)

// The schema of Proxmox VE has no limit for these parameters.
func TestTheDescriptionOfASnapshotOrACloneIsLimited(t *testing.T) {
	srv := serve(t, demotest.New(t))
	for _, request := range []string{
		"POST /nodes/n1/qemu/100/snapshot snapname=one&", "PUT /nodes/n1/qemu/100/snapshot/one/config ",
		"POST /nodes/n1/qemu/100/clone newid=900&", "POST /nodes/n1/lxc/100/snapshot snapname=one&",
	} {
		got := exchange(t, srv, request+"description="+strings.Repeat("x", limits.MaxDescription+1))
		if !strings.Contains(got, "8192 characters") {
			t.Errorf("%s: got ...%s", request, got[max(0, len(got)-200):])
		}
	}
}
