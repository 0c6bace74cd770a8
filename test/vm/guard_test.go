//go:build room

package vmtest

import (
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/lab/image"
)

func TestAKVMGuestWithVhostIsFrozenThawedAndKilledWithoutAReset(t *testing.T) {
	t.Parallel()
	const modules = "i6300esb irqbypass kvm ccp kvm_amd tun tap vhost_iotlb vhost vhost_net"
	said := boot(t, "kvm", modules, "-cpu", "EPYC,+svm,+npt", "-no-reboot")
	running := find(t, said, 0, "GROUP frozen=false awake=true")
	frozen := said[find(t, said, running, "GROUP frozen=true awake=false")].text
	if !strings.Contains(said[running].text, "vhost-") || !strings.Contains(frozen, "kvm-nx-lpage") {
		t.Errorf("the cgroup lacks the threads of KVM and vhost: %s", frozen)
	}
	pausedWithoutReset(t, said)
	find(t, said, running, "FENCED removed=true")
}

func TestTheGuardResetsWithSysrqBeforeTheDeadline(t *testing.T) {
	t.Parallel()
	said := boot(t, "late-writes", "i6300esb", "-no-reboot")
	silence := find(t, said, 0, "SILENCE")
	last := said[find(t, said, silence, "sysrq: Resetting")-1]
	p := lease.DefaultParams()
	if lived := last.at - said[silence].at; lived > p.Lease-p.FreezeMargin+100*time.Millisecond {
		t.Errorf("the machine lived on for %v after the last renewal", lived)
	}
}

func TestTheGuardBlocksConnectionsWithADebianKernel(t *testing.T) {
	t.Parallel()
	init := compile(t, "build", "sauh.dev/sauh/test/vm/init")
	tests := compile(t, "test", "-c", "sauh.dev/sauh/internal/ha/guard")
	o := image.DirectOptions{Kernel: image.StandardKernel, Modules: strings.Fields(hostModules), Init: init, Programs: map[string]string{"tests": tests}}
	names := []string{"TestAFreezeAlone", "TestAFrozenGuestSendsNothing", "TestTheSocketsOfAGuestThatIsGone", "TestABlockOutlastsItsGuard"}
	said := passes(t, 1, o, "-test.run="+strings.Join(names, "|"))
	for _, name := range names {
		if !strings.Contains(said, "--- PASS: "+name) {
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
	said := boot(t, "kill", iTCOModules, q35()...)
	first := find(t, said, 0, `GUARD identity="iTCO_wdt" grade=hardware timeout=6 `)
	lived := said[len(said)-1].at - said[find(t, said, first, "KILL")].at
	if lived <= watchdog()+time.Second || lived > 2*watchdog()+100*time.Millisecond {
		t.Errorf("the machine lived on for %v, want two countdowns of %v", lived, watchdog())
	}
}

func TestAnIPMIWatchdogResetsAMachineWhoseGuardIsKilled(t *testing.T) {
	t.Parallel()
	said := boot(t, "kill", "ipmi_msghandler ipmi_si ipmi_watchdog",
		"-device", "ipmi-bmc-sim,id=bmc", "-device", "isa-ipmi-kcs,bmc=bmc", "-no-reboot")
	first := find(t, said, 0, armed("IPMI", "hardware"))
	livedOn(t, said[find(t, said, first, "KILL")], said[len(said)-1])
}
