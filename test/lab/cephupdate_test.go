//go:build lab

package labtest

import (
	"errors"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/rollout"
)

func TestRollingRebootsWaitForCeph(t *testing.T) {
	r := open(t)
	r.setUpOwnCeph("own", "")
	g := r.Guest(145).On("n1")
	r.Must("n1", "vm disk move 145 virtio0 --delete --storage own")
	boot, l := g.MustRespond(waitTimeout).BootID, g.StartWriteVerifier()
	r.Must("n3", "api post /nodes/n3/ceph/stop service=osd")
	r.Eventually("the plan is refused", waitTimeout, func() error {
		if out := r.Sauh("n1", "cluster update --reboot-only --dry-run").String(); !strings.Contains(out,
			"Ceph has OSDs that are down") {
			return errors.New(out)
		}
		return nil
	})
	r.Must("n3", "api post /nodes/n3/ceph/start service=osd")
	r.Eventually("the update starts", waitTimeout, func() error {
		_, err := r.API("n1").StartUpdate(r.ctx(waitTimeout), rollout.UpdateOptions{RebootOnly: true})
		return err
	})
	r.awaitUpdate("has rebooted a node", func(u rollout.Update) bool { return u.Nodes[0].Rebooted })
	if flags := r.Shell("n1", "ceph osd dump | grep ^flags"); !strings.Contains(flags, "noout") {
		t.Errorf("Ceph has the %s", flags)
	}
	r.awaitUpdate("is done", func(u rollout.Update) bool { return u.State == rollout.Done && !u.Noout })
	r.mustHaveRebooted(1, 1, 1)
	if flags := r.Shell("n1", "ceph osd dump | grep ^flags"); strings.Contains(flags, "noout") ||
		g.MustRespond(waitTimeout).BootID != boot {
		t.Errorf("the guest has restarted, or Ceph still has the %s", flags)
	}
	l.MustProgress(waitTimeout)
	l.MustBeIntact()
}
