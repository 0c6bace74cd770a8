package guest_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

const deactivation = "lvchange --activate n vms/vm-100-disk-0\n"

// nodeWithFakeLVM returns a node whose storage vms has three active volumes, and the changes that LVM was asked for.
func nodeWithFakeLVM(t *testing.T) (n *agenttest.Node, changes func() string) {
	t.Helper()
	dir := t.TempDir()
	var volumes []string
	for _, name := range []string{"vm-100-disk-0", "vm-100-disk-1", "vm-102-disk-0"} {
		volumes = append(volumes, fmt.Sprintf(`{"lv_name":%q,"lv_active":"active","lv_attr":"-wi-a-----"}`, name))
	}
	log := filepath.Join(dir, "log")
	for name, script := range map[string]string{
		"dmsetup":  "",
		"lvchange": `echo lvchange "$@" >>` + log,
		"lvm":      `echo '{"report":[{"vg":[{"vg_tags":"sauh.node=n1"}],"lv":[` + strings.Join(volumes, ",") + `]}]}'`,
	} {
		testutil.Must(t, os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script+"\n"), 0o700))
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	n = agenttest.NewNode(t)
	n.StartGuard()
	n.Put(state.StorageCfgKey, "lvm: vms\n\tvgname vms\n\tcontent images\n")
	n.Member.Volumes.DetachDelay = 10 * time.Millisecond
	return n, func() string {
		text, _ := os.ReadFile(log)
		return string(text)
	}
}

func TestExitDetachesOnlyTheGuestsOwnVolumes(t *testing.T) {
	n, changes := nodeWithFakeLVM(t)
	n.Put(model.GuestConfigKey("n1", 101), "virtio0: vms:vm-100-disk-1\n")
	n.AddRunningVM(agenttest.RunningSpec(
		qemu.Disk{ID: "virtio0", Volume: "vms:vm-102-disk-0"},
		qemu.Disk{ID: "virtio1", Volume: "vms:vm-100-disk-1"},
		qemu.Disk{ID: "virtio2", Volume: "vms:vm-100-disk-0"},
	))
	n.KillGuest(100)
	testutil.Eventually(t, "the last disk is detached", func() bool {
		return strings.Contains(changes(), deactivation)
	})
	if got := changes(); got != deactivation {
		t.Errorf("got %q, want %q", got, deactivation)
	}
}

func TestVolumesStayAttachedWhileTheGuestIsLockedOrRunsAgain(t *testing.T) {
	n, changes := nodeWithFakeLVM(t)
	disks := []guest.Disk{{Key: "virtio0", Volume: "vms:vm-100-disk-0"}}

	unlock := testutil.Value(n.Member.Tasks.Locks.TryLock(100, "start"))(t)
	ctx, cancel := context.WithTimeout(t.Context(), 30*n.Member.Volumes.DetachDelay)
	defer cancel()
	n.Member.Volumes.DetachWhenIdle(ctx, 100, disks)
	if got := changes(); got != "" || ctx.Err() == nil {
		t.Fatalf("during a start: changes %q, waited until the deadline: %v", got, ctx.Err() != nil)
	}

	exit := n.AddRunning(100)
	unlock()
	n.Member.Volumes.DetachWhenIdle(t.Context(), 100, disks)
	if got := changes(); got != "" {
		t.Fatalf("while the guest runs: %q", got)
	}

	exit()
	n.Member.Volumes.DetachWhenIdle(t.Context(), 100, disks)
	if got := changes(); got != deactivation {
		t.Errorf("when idle: got %q, want %q", got, deactivation)
	}
}
