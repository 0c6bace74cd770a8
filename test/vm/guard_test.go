//go:build lab

package vmtest

import (
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/lab/image"
)

// The guard is the node's self-fencing daemon: it feeds the watchdog, and freezes guests when the node's lease expires.
func TestAKVMGuestWithVhostIsFrozenThawedAndKilledWithoutAReset(t *testing.T) {
	t.Parallel()
	const modules = "i6300esb irqbypass kvm ccp kvm_amd tun tap vhost_iotlb vhost vhost_net"
	printed := boot(t, "kvm", modules, "-cpu", "EPYC,+svm,+npt", "-no-reboot")
	running := find(t, printed, 0, "GROUP frozen=false awake=true")
	frozen := printed[find(t, printed, running, "GROUP frozen=true awake=false")].text
	if !strings.Contains(printed[running].text, "vhost-") || !strings.Contains(frozen, "kvm-nx-lpage") {
		t.Errorf("the cgroup lacks the threads of KVM and vhost: %s", frozen)
	}
	mustPauseWithoutReset(t, printed)
	find(t, printed, running, "FENCED removed=true")
}

// If a storage allows late writes (kernel retries that arrive after the guest was frozen), the guard resets the node.
func TestTheGuardResetsWithSysrqBeforeTheDeadline(t *testing.T) {
	t.Parallel()
	printed := boot(t, "late-writes", "i6300esb", "-no-reboot")
	silence := find(t, printed, 0, "SILENCE")
	last := printed[find(t, printed, silence, "sysrq: Resetting")-1]
	p := lease.DefaultParams()
	if lived := last.at - printed[silence].at; lived > p.Lease-p.FreezeMargin+100*time.Millisecond {
		t.Errorf("the machine kept running for %v after the last renewal", lived)
	}
}

func TestTheGuardBlocksConnectionsWithADebianKernel(t *testing.T) {
	t.Parallel()
	init := compile(t, "build", "sauh.dev/sauh/test/vm/init")
	tests := compile(t, "test", "-c", "sauh.dev/sauh/internal/ha/guard")
	o := image.DirectOptions{
		Kernel: image.StandardKernel, Modules: strings.Fields(hostModules), Init: init,
		Programs: map[string]string{"tests": tests},
	}
	names := []string{
		"TestFreezeWithoutBlock", "TestFrozenGuestSendsNothing", "TestSocketsOfDeadGuest",
		"TestBlockSurvivesGuardRestart",
	}
	printed := runInVM(t, 1, o, "-test.run="+strings.Join(names, "|"))
	for _, name := range names {
		if !strings.Contains(printed, "--- PASS: "+name) {
			t.Errorf("%s did not pass", name)
		}
	}
}

// q35 is a machine whose chipset has an iTCO watchdog that is wired to reset it.
func q35() []string {
	return []string{"-machine", "q35", "-global", "ICH9-LPC.noreboot=false", "-no-reboot"}
}

// iTCOModules has softdog first, so that it gets /dev/watchdog.
const iTCOModules = "softdog lpc_ich intel_pmc_bxt iTCO_vendor_support iTCO_wdt"

func TestAnITCOWatchdogIsPreferredToSoftdogAndCountedTwice(t *testing.T) {
	t.Parallel()
	printed := boot(t, "kill", iTCOModules, q35()...)
	first := find(t, printed, 0, `GUARD identity="iTCO_wdt" grade=hardware timeout=6 `)
	lived := printed[len(printed)-1].at - printed[find(t, printed, first, "KILL")].at
	if lived <= watchdogTimeout()+time.Second || lived > 2*watchdogTimeout()+100*time.Millisecond {
		t.Errorf("the machine kept running for %v, want two countdowns of %v", lived, watchdogTimeout())
	}
}

func TestAnIPMIWatchdogResetsAMachineWhoseGuardIsKilled(t *testing.T) {
	t.Parallel()
	printed := boot(t, "kill", "ipmi_msghandler ipmi_si ipmi_watchdog",
		"-device", "ipmi-bmc-sim,id=bmc", "-device", "isa-ipmi-kcs,bmc=bmc", "-no-reboot")
	first := find(t, printed, 0, armedStatus("IPMI", "hardware"))
	checkResetDelay(t, printed[find(t, printed, first, "KILL")], printed[len(printed)-1])
}
