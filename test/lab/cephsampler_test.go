//go:build lab

package labtest

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/lease"
)

// coveredByBlocklist reports whether two concurrent QEMU processes of a guest are harmless: Ceph had blocklisted the
// older one, and its node's HA lease, whose expiry freezes it, may still have been valid. Disks can move while a guest
// runs, so only the newer process shows where they were at the failover.
func (d doubleRun) coveredByBlocklist(agentLogs []entry, p lease.Params) bool {
	older, newer := d.running[0], d.running[1]
	if len(d.running) > 2 || older.node == newer.node || newer.incoming || !newer.cephOnly {
		return false
	}
	leaseLeft := p.Lease - p.FenceDelay() // a node is blocklisted only after it has not renewed for the fence delay
	return slices.ContainsFunc(agentLogs, func(e entry) bool {
		return strings.Contains(e.text, `node fenced by fence device" node=`+older.node+` method="ceph: `) &&
			e.at.After(older.started) && e.at.After(older.thawedAt) &&
			e.at.Before(newer.started) && d.at.Before(e.at.Add(leaseLeft))
	})
}

// writesOnlyToCeph reports whether QEMU's arguments have writable disks, and all of them are RBD images.
func writesOnlyToCeph(args []string) (found bool) {
	for i := 1; i < len(args); i++ {
		if args[i-1] == "-tpmdev" {
			return false // swtpm opens the TPM state, so its storage is unknown
		}
		if args[i-1] != "-blockdev" {
			continue
		}
		var node struct {
			Driver   string `json:"driver"`
			File     string `json:"file"` // the node below a format or filter
			ReadOnly bool   `json:"read-only"`
		}
		if json.Unmarshal([]byte(args[i]), &node) != nil {
			return false
		}
		if node.File != "" || node.ReadOnly {
			continue
		}
		if node.Driver != "rbd" {
			return false
		}
		found = true
	}
	return found
}

func TestTheSamplerAcceptsADoubleRunOnlyBehindTheBlocklist(t *testing.T) {
	const (
		rbd   = ` -blockdev {"driver":"rbd","node-name":"a"} -blockdev {"driver":"raw","file":"a"}`
		cdrom = ` -blockdev {"driver":"file","read-only":true}`
	)
	second := func(n int64) time.Time { return time.Unix(n, 0) }
	disks := func(args string) func(*doubleRun, *entry) {
		return func(d *doubleRun, _ *entry) { d.running[1].cephOnly = writesOnlyToCeph(strings.Fields(args)) }
	}
	for _, tc := range []struct {
		name   string
		change func(*doubleRun, *entry)
		want   bool
	}{
		{"all disks on Ceph", disks(rbd + rbd + cdrom), true},
		{"one disk on NFS", disks(rbd + ` -blockdev {"driver":"nfs"}`), false},
		{"an unknown disk", disks(rbd + " -blockdev driver=file"), false},
		{"a TPM", disks(rbd + " -tpmdev emulator,id=tpm"), false},
		{"no writable disk", disks(cdrom), false},
		{"another method", func(_ *doubleRun, e *entry) { e.text = strings.ReplaceAll(e.text, "ceph", "ipmi") }, false},
		{"an earlier blocklist", func(_ *doubleRun, e *entry) { e.at = second(0) }, false},
		{"a late blocklist", func(_ *doubleRun, e *entry) { e.at = second(4) }, false},
		{"an expired lease", func(d *doubleRun, _ *entry) { d.at = second(6) }, false},
		{"a thawed process", func(d *doubleRun, _ *entry) { d.running[0].thawedAt = second(4) }, false},
		{"another node", func(d *doubleRun, _ *entry) { d.running[0].node = "n1" }, false},
		{"both on one node", func(d *doubleRun, _ *entry) { d.running[1].node = "n3" }, false},
		{"a migration", func(d *doubleRun, _ *entry) { d.running[1].incoming = true }, false},
		{"a third process", func(d *doubleRun, _ *entry) { d.running = append(d.running, d.running[1]) }, false},
	} {
		fenced := entry{second(2), `msg="ha: node fenced by fence device" node=n3 method="ceph: blocklist"`}
		d := doubleRun{second(5), []process{
			{node: "n3", vmid: 106, started: second(1)},
			{node: "n2", vmid: 106, started: second(3), cephOnly: true},
		}}
		tc.change(&d, &fenced)
		if got := d.coveredByBlocklist([]entry{fenced}, lease.DefaultParams()); got != tc.want {
			t.Errorf("%s: got %v, want %v", tc.name, got, tc.want)
		}
	}
}
