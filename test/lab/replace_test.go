//go:build lab

package labtest

import (
	"fmt"
	"strings"
	"testing"
)

// The node is cut off rather than dead, and still runs a guest on shared storage when it is removed.
func TestALostNodeIsRemovedAndReplaced(t *testing.T) {
	const page = "replace-node.md"
	r := open(t)
	g := r.Guest(150).On("n3")
	r.Shell("n3", "mkdir /var/lib/sauh/local")
	r.Must("n3", "storage add dir local --path /var/lib/sauh/local")
	for _, id := range []string{"100", "101", "102"} {
		r.Must("n3", "vm create "+id+" --memory 64 --virtio0 local:0.01")
	}
	r.Shell("n3", "echo kept | dd of=$(find /var/lib/sauh/local -name 'vm-102-disk-0.*') bs=1 seek=300000 "+
		"conv=notrunc status=none")
	r.Shell("n3", "find /var/lib/sauh/local -name 'vm-10[01]-disk-0.*' -delete")
	r.Unplug("n3")
	r.Eventually("n1 sees that n3 is offline", waitTimeout, func() error { return r.votes("n1", 3, 2, 2) })
	r.Refused("n1", "cluster remove n3", "sauh cluster remove n3 --force")
	r.Refused("n1", "vm destroy 100", "sauh cluster remove n3 --force")
	r.Refused("n1", "vm failover 100 --to n1 --node-is-off --accept-loss", "sauh cluster remove n3 --force")
	if a := r.Refused("n1", "cluster remove n3 --force", "--force --yes"); !strings.Contains(a.out, "vm-102-disk-0") {
		t.Errorf("the list lacks a disk: %s", a)
	}

	remove := r.HowTo(page, "Remove the node")
	remove.Run("n1")
	if list := remove.Run("n2"); strings.Count(list, "unknown") != 4 {
		t.Errorf("want four guests that may still be running, got\n%s", list)
	}
	r.Refused("n1", "vm create 100 --memory 64", "sauh vm orphan discard 100")
	r.Refused("n1", "vm orphan restore 150 --to n1", "--node-is-off")

	r.Plug("n3")
	r.Eventually("n3 stops its guest and leaves", waitTimeout, func() error {
		if a := r.Sauh("n3", "cluster status"); !strings.Contains(a.err, "it was removed from cluster") {
			return fmt.Errorf("%s", a)
		}
		return nil
	})
	if pids := r.Shell("n3", "pgrep qemu-system || true"); pids != "" {
		t.Fatalf("the removed node still runs QEMU: %s", pids)
	}

	join := r.HowTo(page, "Join the replacement")
	join.Run("n3", "KEY", join.Run("n2"))
	r.Eventually("n1 sees three nodes", waitTimeout, func() error { return r.votes("n1", 3, 3, 2) })

	restore := r.HowTo(page, "Restore the guests")
	a := r.Sauh("n1", strings.TrimPrefix(restore.Command(), "sauh "))
	if !strings.Contains(a.err, "2 of 4 guests remain orphaned") || !strings.Contains(a.err, "vm-100-disk-0") {
		t.Errorf("want guests 100 and 101 to lack their disks, got %s", a)
	}
	restore.Run("n1")
	r.HowTo(page, "Discard a guest").Run("n1")
	r.Must("n1", "vm create 101 --memory 64")
	if conf := r.Must("n1", "vm config 102").out; !strings.Contains(conf, "vm-102-disk-0") {
		t.Errorf("guest 102 lost its disk:\n%s", conf)
	}
	r.Shell("n3", "grep -q kept $(find /var/lib/sauh/local -name 'vm-102-disk-0.*')")

	r.HowTo("nodes.md", "Renew a node's certificate").Run("n1")
	r.Must("n1", "vm start 150")
	g.MustRespond(waitTimeout)
	g.Migrate("n3", "n2", true)
	g.MustRespond(waitTimeout)
}
