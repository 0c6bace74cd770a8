//go:build lab

package labtest

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/testutil"
)

// `sauh ha check` predicts for each guest whether HA would recover it, and calls such a guest "protected". The test
// compares that verdict with a real node failure.
func TestTheGuestsThatHACheckPromisesAreRecovered(t *testing.T) {
	r := open(t)
	r.Shell("n3", "mkdir -p /srv/loc/template/iso /srv/nas/template/iso; ip link add only3 type bridge; "+
		"truncate -s 1M /srv/loc/template/iso/x.iso /srv/nas/template/iso/gone.iso")
	r.Must("n3", "storage add dir loc --path /srv/loc --content images,iso --nodes n3")
	r.Must("n3", "storage set nas --content images,iso")
	for _, line := range []string{
		"qm create 100 --memory 32 --virtio0 loc:0.01 --start 1",
		"vm disk move 100 virtio0 --storage nas",
		"qm create 101 --memory 32 --virtio0 nas:0.01 --ide2 loc:iso/x.iso,media=cdrom --start 1",
		"qm create 102 --memory 32 --virtio0 nas:0.01 --ide2 nas:iso/gone.iso,media=cdrom --start 1",
		"qm create 103 --memory 32 --virtio0 nas:0.01 --hotplug 0 --start 1",
		"qm set 103 --net0 virtio,bridge=only3 --sata0 loc:0.01",
		"ha add vm:100", "ha add vm:101", "ha add vm:102", "ha add vm:103",
	} {
		r.Must("n3", line)
	}
	r.Shell("n3", "rm /srv/nas/template/iso/gone.iso")
	check := func(code int) (c api.HACheck) {
		r.Eventually(fmt.Sprint("ha check exits with ", code), waitTimeout, func() error {
			a := r.Sauh("n1", "ha check --output json")
			testutil.Must(t, json.Unmarshal([]byte(a.out), &c))
			if a.code != code || len(c.Unchecked) > 0 {
				return fmt.Errorf("%s", a)
			}
			return nil
		})
		return c
	}
	check(0)
	text := r.HowTo("ha.md", "Check that every guest would be recovered").Run("n1")
	if t.Log(text); !all(text, []string{"unused0 (loc:", "ide2 (loc:", "gone.iso", "pending changes", "4 protected"}) {
		t.Error("the report lacks what the guests would start without")
	}

	r.Must("n3", "qm create 104 --memory 32 --virtio0 nas:0.01 --start 1")
	r.Must("n3", "ha add vm:104")
	r.Guest(104).AwaitHA()
	r.Shell("n3", "rm /srv/nas/images/104/*")
	predicted := check(1).Guests
	if p := predicted[4]; p.Verdict != api.HAUnprotected || !strings.Contains(p.Reason, "could not start it: virtio0") {
		t.Errorf("without its disk: %+v", p)
	}

	r.PowerOff("n3")
	for _, p := range predicted[:4] {
		r.Guest(p.VMID).MustBe("running", p.To, waitTimeout)
	}
	after := check(1).Guests
	for _, p := range after[:4] {
		if len(p.Left) != 1 {
			t.Errorf("want one leftover volume: %+v", p)
		}
	}
	if p := after[4]; p.Verdict != api.HADown || p.Node != "n3" {
		t.Errorf("the guest without its disk: %+v", p)
	}
}
