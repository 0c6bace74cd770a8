package ha_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

var bmc = []ha.FenceMethod{{Name: "ipmi", Usable: true}}

func TestPoweredOffNodeIsRecoveredInSeconds(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.fencing, s.bmc = bmc, func(node string) bool { return !s.node(node).up }
	s.guest(100, "n3", pveconf.HAStarted)
	s.run(second)
	s.die("n3")
	s.run(3 * second)
	s.wantGuests("vm:100 n1 started running")
	s.wantLog("start vm:100 on n3", "fence n3", "vm:100 n3→n1", "start vm:100 on n1")
}

func TestHungNodeIsPoweredOffAndVerified(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.fencing, s.bmc = bmc, func(string) bool { return len(s.node("n3").running) == 0 }
	s.guest(100, "n3", pveconf.HAStarted)
	s.run(second)
	s.node("n3").up = false // it hangs, but its guest keeps running
	s.run(5900 * time.Millisecond)
	s.wantLog("start vm:100 on n3")
	s.run(1500 * time.Millisecond)
	s.wantLog("trigger n3 by ipmi", "fence n3", "vm:100 n3→n1", "start vm:100 on n1")
}

func TestNodeWithoutRecoverableGuestsIsNotQueriedOrFenced(t *testing.T) {
	s := newTestCluster(t, "n1", "n2", "n3")
	s.fencing, s.bmc = bmc, func(string) bool { t.Error("the BMC was queried"); return false }
	s.guest(100, "n3", pveconf.HADisabled)
	s.run(second)
	s.node("n3").up = false
	s.run(20 * second)
	s.wantLog()
}

// fenceDialogue returns a manager dialogue in which n3 has the given methods and one guest.
func fenceDialogue(t *testing.T, methods ...ha.FenceMethod) *managerDialogue {
	d := newManagerDialogue(t)
	d.guest(100, "n3", pveconf.HAStarted)
	for i := range d.v.Members {
		d.v.Members[i].SinceContact, d.v.Members[i].Heartbeats = 500*time.Millisecond, true
	}
	d.member("n3").Fencing = methods
	return d
}

// noContact sets the time since n3's last sign of life on any path.
func (d *managerDialogue) noContact(silence time.Duration) {
	d.now = silence
	d.unresponsive("n3", silence)
	d.member("n3").SinceContact = silence
}

func (d *managerDialogue) powerResult(off bool, want ...string) {
	d.t.Helper()
	d.send(ha.FenceResult{Action: d.take("query n3").(ha.QueryPower), Off: off}, want...)
}

// blocklisted confirms a blocklist entry of n3 for these guests.
func (d *managerDialogue) blocklisted(guests []model.VMID, want ...string) {
	d.t.Helper()
	d.send(ha.FenceResult{Action: d.take("trigger n3"), Guests: guests}, want...)
}

func TestPowerOffNeedsTwoSeparateReadings(t *testing.T) {
	d := fenceDialogue(t, bmc...)
	d.noContact(2 * second)
	d.view("query n3 ipmi", "wake 2.5s")
	d.powerResult(true, "wake 2.5s") // half a second later
	d.now = 2500 * time.Millisecond
	d.send(ha.Tick{}, "query n3 ipmi", "wake 2.6s")
	d.powerResult(true, "wake 2.5s")
	d.noContact(2500 * time.Millisecond)
	// Fencing raises n3's epoch (its fencing counter) to 5.
	d.view("fence n3 epoch 5 by n1 [live 30]", "status vm:100 fence on n3")
	d.reason("fence n3", "n3 is fenced: ipmi reports that n3 is powered off")
}

func TestPowerOnReadingRestartsPowerOffConfirmation(t *testing.T) {
	d := fenceDialogue(t, bmc...)
	d.noContact(2 * second)
	d.view("query n3 ipmi", "wake 2.5s")
	d.powerResult(true, "wake 2.5s")
	d.now = 2500 * time.Millisecond
	d.send(ha.Tick{}, "query n3 ipmi", "wake 2.6s")
	d.powerResult(false, "wake 2.6s")
	d.now = 2750 * time.Millisecond
	d.send(ha.Tick{}, "query n3 ipmi", "wake 2.85s")
	d.powerResult(true, "wake 2.85s")
	d.noContact(3250 * time.Millisecond)
	d.view("query n3 ipmi", "wake 3.35s")
	d.powerResult(true, "wake 3.25s")
	d.view("fence n3 epoch 5 by n1 [live 30]", "status vm:100 fence on n3")
}

func TestHeartbeatInvalidatesPowerOffReading(t *testing.T) {
	d := fenceDialogue(t, bmc...)
	d.noContact(2 * second)
	d.view("query n3 ipmi", "wake 2.5s")
	d.powerResult(true, "wake 2.5s")
	d.noContact(2500 * time.Millisecond)
	d.member("n3").SinceContact = 100 * time.Millisecond // a heartbeat without a renewal
	d.view("wake 2.6s")
	d.noContact(4500 * time.Millisecond)
	d.member("n3").SinceContact = 2100 * time.Millisecond
	d.view("query n3 ipmi", "wake 4.6s")
	d.powerResult(true, "wake 4.6s") // counts as the first reading again
}

func TestLeaseRenewalInvalidatesPowerOffReading(t *testing.T) {
	d := fenceDialogue(t, bmc...)
	d.noContact(2 * second)
	d.view("query n3 ipmi", "wake 2.5s")
	d.powerResult(true, "wake 2.5s")
	d.now = 2500 * time.Millisecond
	d.send(ha.Tick{}, "query n3 ipmi", "wake 2.6s")
	d.unresponsive("n3", 0)
	d.member("n3").SinceContact, d.member("n3").LiveRevision = time.Millisecond, 31
	d.view("wake 4.499s")
	d.powerResult(true, "wake 2.75s") // the result is discarded
	d.now = 2750 * time.Millisecond
	d.send(ha.Tick{}, "wake 4.499s")
}

func TestUnusableFenceMethodIsNotQueried(t *testing.T) {
	d := fenceDialogue(t, ha.FenceMethod{Name: "ipmi"})
	d.noContact(7 * second)
	d.view("wake 7.1s")
}

func TestHungBMCDelaysNothing(t *testing.T) {
	d := fenceDialogue(t, ha.FenceMethod{Name: "ipmi", Usable: true}, ha.FenceMethod{Name: "redfish", Usable: true})
	d.noContact(2 * second)
	d.view("query n3 ipmi", "query n3 redfish", "wake 2.5s")
	d.send(ha.FenceResult{Action: ha.QueryPower{Node: "n3", Method: "redfish"}, Off: true}, "wake 2.5s")
	d.noContact(2500 * time.Millisecond)
	d.view("query n3 redfish", "wake 2.6s")
	d.send(ha.FenceResult{Action: ha.QueryPower{Node: "n3", Method: "redfish"}, Off: true}, "wake 2.5s")
	d.view("fence n3 epoch 5 by n1 [live 30]", "status vm:100 fence on n3")
}

// queryTimes makes n3 unresponsive and every query fail, and returns the times of the queries in milliseconds.
func (d *managerDialogue) queryTimes(since, from, to time.Duration, refusal func() string) (at []int64) {
	n3 := d.member("n3")
	for now := from; now < to; now += 50 * time.Millisecond {
		n3.SinceRenewal, n3.SinceContact, n3.Heartbeats = now-since, now-since, false // prevents a power-off
		for _, a := range d.step(now, d.v) {
			if _, ok := a.(ha.QueryPower); ok {
				at = append(at, now.Milliseconds())
				d.step(now, ha.ActionFailed{Action: a, Kind: ha.FailOther, Reason: refusal()})
			}
		}
	}
	return at
}

func TestFailingQueriesBackOff(t *testing.T) {
	port := 4000
	timeout := func() string { port++; return fmt.Sprintf("read udp 10.10.1.1:%d: i/o timeout", port) }
	wrongMachine := func() string { return "the BMC belongs to another machine" }
	for name, c := range map[string]struct {
		got  func(d *managerDialogue) []int64
		want []int64
	}{
		"identical failures": {
			func(d *managerDialogue) []int64 { return d.queryTimes(0, 0, 40*second, timeout) },
			[]int64{2000, 2250, 3250, 5250, 9250, 17250, 27250, 37250},
		},
		"different reason": {
			func(d *managerDialogue) []int64 {
				return append(d.queryTimes(0, 0, 5*second, timeout),
					d.queryTimes(0, 5*second, 8*second, wrongMachine)...)
			},
			[]int64{2000, 2250, 3250, 5250, 5500, 6500},
		},
		"second outage": {
			func(d *managerDialogue) []int64 {
				return append(d.queryTimes(0, 0, 10*second, timeout),
					d.queryTimes(10*second, 10*second, 14*second, timeout)...)
			},
			[]int64{2000, 2250, 3250, 5250, 9250, 12000, 12250, 13250},
		},
	} {
		if diff := cmp.Diff(c.want, c.got(fenceDialogue(t, bmc...))); diff != "" {
			t.Errorf("%s: query times (-want +got):\n%s", name, diff)
		}
	}
}

// The manager is woken only by its own Wake.
func TestQueryBackoffDoesNotDelayPowerOff(t *testing.T) {
	d := fenceDialogue(t, bmc...)
	for now := 2 * second; now <= 6*second; {
		d.noContact(now)
		d.member("n3").Wait = 10520*time.Millisecond - now
		next := time.Minute
		actions := d.step(now, d.v)
		for i := 0; i < len(actions); i++ {
			switch a := actions[i].(type) {
			case ha.Wake:
				next = a.At
			case ha.QueryPower:
				actions = append(actions,
					d.step(now, ha.ActionFailed{Action: a, Kind: ha.FailOther, Reason: "timeout"})...)
			case ha.TriggerFence:
				if now != 6*second {
					t.Errorf("fencing was triggered at %s", now)
				}
				return
			}
		}
		now = next
	}
	t.Error("the manager did not wake up when fencing was due")
}

func TestUnresponsiveDeviceFallsBackToLease(t *testing.T) {
	d := fenceDialogue(t, bmc...)
	d.noContact(7 * second)
	d.view("trigger n3 ipmi", "query n3 ipmi", "wake 7.1s")
	d.failed("trigger n3", ha.FailOther, "timeout", "wake 7.1s")
	d.failed("query n3", ha.FailOther, "timeout", "wake 7.1s")
	d.noContact(11 * second)
	d.view("fence n3 epoch 5 by n1 [live 30]", "status vm:100 fence on n3")
}

func TestBlocklistFencesOnlyCoveredGuests(t *testing.T) {
	d := fenceDialogue(t, ha.FenceMethod{Name: "ceph", Blocklist: true, Usable: true})
	d.guest(101, "n3", pveconf.HAStarted)
	d.guest(102, "n3", pveconf.HAStarted) // on RBD, but one of its images is also open elsewhere
	d.v.Guests[1].RBD, d.v.Guests[2].RBD = true, true
	d.noContact(6 * second)
	d.view("trigger n3 ceph", "wake 6.1s")
	d.blocklisted([]model.VMID{101}, "wake 6s")
	d.view("fence n3 epoch 5 by n1 [live 30]", "status vm:101 fence on n3", "wake 6.1s")
	fence := d.take("fence n3").(ha.FenceNode)
	if fence.NewLive.Covers != "101" {
		t.Errorf("got %+v", fence.NewLive)
	}
	d.send(ha.ActionDone{Action: fence, Revision: 1001}, "wake 6.1s")
	d.fenced("n3", 1001)
	m := d.member("n3")
	// the observer reports TakeoverAllowed for every fenced node
	m.Live.Covers, m.SinceRenewal, m.TakeoverAllowed = "101", 0, true
	d.view("recover vm:101 n3→n2 [live 1001 conf 101 prot 201 node 2]", "wake 10.52s")
	d.done("recover vm:101", 1002, "wake 10.52s")
	d.moved(101, "n2", 1002)
	d.now, m.SinceRenewal = 10520*time.Millisecond, 4520*time.Millisecond
	d.view("recover vm:100 n3→n1 [live 1001 conf 100 prot 200 node 1]",
		"recover vm:102 n3→n1 [live 1001 conf 102 prot 202 node 1]", "wake 12.52s")
}

func TestNewManagerReadsCoveredGuestsFromRecord(t *testing.T) {
	d := fenceDialogue(t, ha.FenceMethod{Name: "ceph", Blocklist: true, Usable: true})
	d.guest(101, "n3", pveconf.HAStarted)
	d.v.Guests[0].RBD, d.v.Guests[1].RBD = true, true
	d.fenced("n3", 1001)
	m := d.member("n3")
	m.Live.Covers, m.SinceRenewal, m.SinceContact, m.TakeoverAllowed = "100", second, 3*second, true
	d.view("recover vm:100 n3→n1 [live 1001 conf 100 prot 200 node 1]", "wake 3s")
}

func TestSignOfLifeVoidsPendingTrigger(t *testing.T) {
	ceph := ha.FenceMethod{Name: "ceph", Blocklist: true, Usable: true}
	t.Run("a renewal", func(t *testing.T) {
		d := fenceDialogue(t, ceph)
		d.v.Guests[0].RBD = true
		d.noContact(6 * second)
		d.view("trigger n3 ceph", "wake 6.1s")
		d.unresponsive("n3", 40*time.Millisecond) // it has booted
		d.now, d.member("n3").SinceContact, d.member("n3").LiveRevision = 6100*time.Millisecond, 40*time.Millisecond, 31
		d.view("wake 8.06s")
		d.blocklisted([]model.VMID{100}, "wake 8.06s")
	})
	t.Run("heartbeat", func(t *testing.T) {
		d := fenceDialogue(t, ceph)
		d.v.Guests[0].RBD = true
		d.noContact(6 * second)
		d.view("trigger n3 ceph", "wake 6.1s")
		d.noContact(6500 * time.Millisecond)
		d.member("n3").SinceContact = 100 * time.Millisecond
		d.view("wake 6.6s")
		d.blocklisted([]model.VMID{100}, "wake 6.6s")
		d.noContact(13 * second)
		d.member("n3").TakeoverAllowed = false // its lease would have expired
		d.member("n3").SinceContact = 6500 * time.Millisecond
		d.view("trigger n3 ceph", "wake 13.1s")
		d.blocklisted([]model.VMID{100}, "wake 13s")
		d.view("fence n3 epoch 5 by n1 [live 30]", "status vm:100 fence on n3", "wake 13.1s")
	})
	t.Run("after its execution", func(t *testing.T) {
		d := fenceDialogue(t, bmc...)
		d.noContact(6 * second)
		d.view("trigger n3 ipmi", "query n3 ipmi", "wake 6.1s")
		d.done("trigger n3", 0, "wake 6.1s")
		d.powerResult(false, "wake 6.1s")
		d.noContact(7 * second)
		d.member("n3").SinceContact = 100 * time.Millisecond
		d.view("wake 7.1s")
		d.noContact(13 * second)
		d.member("n3").TakeoverAllowed, d.member("n3").SinceContact = false, 6100*time.Millisecond
		d.view("trigger n3 ipmi", "query n3 ipmi", "wake 13.1s")
	})
}

func TestNewManagerWaitsOneLeaseAfterBlocklisting(t *testing.T) {
	d := fenceDialogue(t, ha.FenceMethod{Name: "ceph", Blocklist: true, Usable: true})
	d.fenced("n3", 1001)
	m := d.member("n3")
	m.Live.Covers, m.SinceRenewal, m.SinceContact, m.TakeoverAllowed = "101", second, 7*second, true
	d.view("wake 9.52s")
	m.SinceRenewal = 10520 * time.Millisecond
	d.now = 9520 * time.Millisecond
	d.view("recover vm:100 n3→n1 [live 1001 conf 100 prot 200 node 1]")
}

func TestGuestWithoutSelfFencingIsRecoveredAfterPowerOff(t *testing.T) {
	d := fenceDialogue(t, bmc...)
	// Without a protection record, the guest is not registered for self-fencing and may run after the lease expires.
	delete(d.v.Protected, 100)
	d.fenced("n3", 1001)
	m := d.member("n3")
	m.SinceRenewal, m.SinceContact, m.TakeoverAllowed = time.Minute, time.Minute, true
	d.view("query n3 ipmi", "status vm:100 recovery on n3")
	d.reason("status vm:100", "vm:100 is recovery: vm:100 cannot be recovered: it was not guarded on n3")
	d.send(ha.FenceResult{Action: d.take("query n3"), Off: true, Lasted: second}, "wake 1ns")
	d.view("recover vm:100 n3→n1 [live 1001 conf 100 prot 0 node 1]")
}

func TestGracefulShutdownNeedsNoProof(t *testing.T) {
	d := fenceDialogue(t, bmc...)
	d.v.Policy.Shutdown = ha.ShutdownFreeze
	m := d.member("n3")
	m.Mode = ha.NodeMode{Shutdown: ha.NodeShutdown, BootID: "boot-n3"}
	m.Live.CleanShutdown, m.TakeoverAllowed, m.SinceContact, m.SinceRenewal = true, true, time.Hour, time.Hour
	d.view("status vm:100 freeze on n3")
	m.Mode.BootID = "another" // from its previous boot
	d.view("fence n3 epoch 5 by n1 [live 30]")
}

func TestNoDeviceIsTriggeredWhileDisarmed(t *testing.T) {
	d := fenceDialogue(t, bmc...)
	d.v.Mode.Disarm = ha.DisarmFreeze
	d.noContact(time.Minute)
	d.view("status vm:100 freeze on n3")
	d.v.Mode.Disarm = ha.Armed
	d.member("n3").Request = ha.NodeRequest{Disarm: ha.DisarmIgnore}
	d.v.Statuses[100] = ha.StatusRecord{}
	d.v.Revision = 2000
	d.view()
}

func TestSingleLongPowerOffReadingFencesNode(t *testing.T) {
	for _, c := range []struct {
		lasted time.Duration
		proved bool
	}{{500 * time.Millisecond, true}, {499 * time.Millisecond, false}} {
		d := fenceDialogue(t, bmc...)
		d.noContact(2 * second)
		d.view("query n3 ipmi", "wake 2.5s")
		ev := ha.FenceResult{Action: d.take("query n3"), Off: true, Lasted: c.lasted}
		if !c.proved {
			d.send(ev, "wake 2.5s")
			continue
		}
		d.send(ev, "wake 2s")
		d.view("fence n3 epoch 5 by n1 [live 30]", "status vm:100 fence on n3")
	}
}

// The agent was paused while results were pending, so by the previous view every node has been unresponsive since then.
func TestFenceResultWaitsForFreshView(t *testing.T) {
	for _, answer := range []string{"query n3", "trigger n3"} {
		t.Run(answer, func(t *testing.T) {
			d := fenceDialogue(t, ha.FenceMethod{Name: "ipmi", Usable: true}, ha.FenceMethod{
				Name: "ceph", Blocklist: true, Usable: true,
			})
			d.guest(101, "n2", pveconf.HAStarted)
			d.v.Guests[0].RBD = true
			d.member("n2").Fencing = bmc
			d.noContact(6 * second)
			d.view("trigger n3 ipmi", "query n3 ipmi", "trigger n3 ceph", "wake 6.1s")
			d.now = time.Minute
			if answer == "query n3" {
				d.send(ha.FenceResult{Action: ha.QueryPower{Node: "n3", Method: "ipmi"}, Off: true, Lasted: second},
					"wake 1m0s")
				return
			}
			d.send(ha.FenceResult{
				Action: ha.TriggerFence{Node: "n3", Method: "ceph", Blocklist: true}, Guests: []model.VMID{100},
			}, "wake 1m0s")
		})
	}
}

func TestNodeWithoutHeartbeatsIsOnlyQueried(t *testing.T) {
	d := fenceDialogue(t, bmc...)
	d.noContact(8 * second)
	d.member("n3").Heartbeats = false
	d.view("query n3 ipmi", "wake 8.1s")
	d.send(ha.FenceResult{Action: d.take("query n3"), Off: true, Lasted: second}, "wake 8s")
	d.view("fence n3 epoch 5 by n1 [live 30]", "status vm:100 fence on n3")
}

func TestHigherOrderMethodIsFallback(t *testing.T) {
	pdu := ha.FenceMethod{Name: "pdu", Usable: true, Order: 1}
	t.Run("failed", func(t *testing.T) {
		d := fenceDialogue(t, pdu, ha.FenceMethod{Name: "ipmi", Usable: true})
		d.noContact(6 * second)
		d.view("query n3 pdu", "trigger n3 ipmi", "query n3 ipmi", "wake 6.1s")
		d.failed("trigger n3", ha.FailConflict, "the lease is too short", "wake 6.1s")
		d.noContact(6900 * time.Millisecond)
		d.view("wake 7s")
		d.noContact(7 * second)
		d.view("trigger n3 ipmi", "wake 7.1s")
		d.failed("trigger n3", ha.FailOther, "device failure", "wake 7.1s")
		d.noContact(7100 * time.Millisecond)
		d.view("trigger n3 pdu", "wake 7.2s")
	})
	t.Run("unusable method", func(t *testing.T) {
		d := fenceDialogue(t, pdu, ha.FenceMethod{Name: "ipmi"})
		d.noContact(6 * second)
		d.view("trigger n3 pdu", "query n3 pdu", "wake 6.1s")
	})
	t.Run("blocklist, but no guest on RBD", func(t *testing.T) {
		d := fenceDialogue(t, pdu, ha.FenceMethod{Name: "ceph", Blocklist: true, Usable: true})
		d.noContact(6 * second)
		d.view("trigger n3 pdu", "query n3 pdu", "wake 6.1s")
	})
	t.Run("blocklist covers only some guests", func(t *testing.T) {
		d := fenceDialogue(t, pdu, ha.FenceMethod{Name: "ceph", Blocklist: true, Usable: true})
		d.guest(101, "n3", pveconf.HAStarted)
		d.v.Guests[1].RBD = true
		d.noContact(6 * second)
		d.view("query n3 pdu", "trigger n3 ceph", "wake 6.1s")
		d.blocklisted([]model.VMID{101}, "wake 6s")
		d.view("trigger n3 pdu", "fence n3 epoch 5 by n1 [live 30]", "status vm:101 fence on n3", "wake 6.1s")
	})
}

// The node crashed before it completed its shutdown, so no event would ever wake the manager.
func TestCrashDuringShutdownIsHandledLikeAnyCrash(t *testing.T) {
	d := fenceDialogue(t, ha.FenceMethod{Name: "redfish", Usable: true})
	m := d.member("n3")
	m.Mode = ha.NodeMode{Shutdown: ha.NodeReboot, BootID: m.Live.BootID}
	d.v.Policy.Shutdown = ha.ShutdownFreeze
	d.view("status vm:100 freeze on n3", "wake 1.5s")
	d.noContact(2 * second) // no longer watched, and not suspect yet
	d.view("wake 2.5s")
	d.noContact(3 * second)
	d.view("query n3 redfish", "wake 3.1s")
}
