package qemuvm_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

func TestTheMemoryOfAUsersVMIsNotMerged(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.Put(model.GuestConfigKey("n1", 100), "allow-ksm: 1\nmemory: 32\n")
	var merged bool
	notLaunched := errors.New("the test has seen enough")
	n.Member.Runtime.Launch = func(_ context.Context, s qemu.Spec, _ sys.Cgroup, _ guest.Logf) (*qemu.Process, error) {
		merged = !slices.Contains(s.MachineOptions, qemu.NoMemoryMerging)
		return nil, notLaunched
	}
	for path, want := range map[string]bool{
		"/vms": true, "/pool/class/ada": false, "/pool/class": false, "/vms/100": false,
	} {
		n.Put(state.UserCfgKey,
			"user:ada@pve:1:\npool:class::::\npool:class/ada::100::\nacl:1:"+path+":ada@pve:PVEVMAdmin:\n")
		if err := n.Start(100); !errors.Is(err, notLaunched) || merged != want {
			t.Errorf("with a grant on %s: merged %t, %v", path, merged, err)
		}
	}
}

func TestKSMIsDisabledForRunningVMAssignedToAUser(t *testing.T) {
	if _, err := os.Stat("/sys/kernel/mm/ksm"); err != nil {
		t.Skip("needs a kernel with KSM")
	}
	n := agenttest.NewNode(t)
	vm := n.BootVM("memory: 64\nkvm: 0\n")
	guestRAM := regexp.MustCompile(`(?s)\nSize: +65536 kB.*?VmFlags:[^\n]*`)
	mergeable := func() bool {
		maps := testutil.Value(os.ReadFile(fmt.Sprintf("/proc/%d/smaps", vm.PID())))(t)
		return slices.ContainsFunc(guestRAM.FindAllString(string(maps), -1), func(m string) bool {
			return strings.Contains(m, " mg")
		})
	}
	if !mergeable() {
		t.Fatal("an administrator's VM is excluded from KSM")
	}
	n.Put(state.UserCfgKey, "user:ada@pve:1:\npool:ada::100::\nacl:1:/pool/ada:ada@pve:PVEVMAdmin:\n")
	testutil.Eventually(t, "the VM has left KSM", func() bool { return !mergeable() })
}
