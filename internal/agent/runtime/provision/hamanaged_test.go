package provision_test

import (
	"errors"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestANewGuestIsHAManagedOnlyWithSharedDisks(t *testing.T) {
	agenttest.RequireQEMUImg(t)
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	n.Storage("local", "")
	create := func(disk string) error {
		return n.Run(n.Member.Provisioner.Create(t.Context(), api.CreateGuestRequest{
			VMID: 100, HAManaged: true,
			Params: map[string]string{"virtio0": disk, "ide2": "local:cloudinit", "ide3": "/dev/null,media=cdrom"},
		}))
	}

	var invalid *model.InvalidError
	if err := create("local:0.001"); !errors.As(err, &invalid) || invalid.Param != "ha-managed" {
		t.Fatalf("with a local disk: %v, want an error about ha-managed", err)
	}
	if volumes := n.Volumes("local"); len(volumes) > 0 {
		t.Errorf("the refused guest left %v", volumes)
	}

	testutil.Must(t, create("nas:0.001"))
	if got := n.Get(state.HAResourcesKey); !strings.Contains(got, "vm: 100") ||
		!strings.Contains(got, "state stopped") {
		t.Errorf("HA resources:\n%s", got)
	}
}
