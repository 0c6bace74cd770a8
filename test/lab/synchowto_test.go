//go:build lab

package labtest

import (
	"strings"
	"testing"
)

func TestSynchronousReplicationHowTo(t *testing.T) {
	const page = "sync-replication.md"
	r := open(t)
	r.ownStorage()
	s := &integrityGuest{guest: r.Guest(100), row: syncRaw, node: "n1", other: "n2"}
	s.storage, s.diskOptions, s.params = "own", "discard=on,", map[string]string{"agent": "1"}
	l := s.On("n1").StartWriteVerifier()

	r.HowTo(page, "Create a job").Run("n3")
	if list := r.HowTo(page, "Check the status").Run("n3"); !strings.Contains(list, "in-sync") {
		t.Errorf("the list is\n%s", list)
	}
	strict := r.HowTo(page, "Use strict mode")
	strict.Run("n3")
	r.HowTo(page, "Verify the replica").Run("n3")
	r.HowTo(page, "Free unused space").Run("n3")
	strict.Run("n3")
	s.mustBeInSync()
	r.HowTo(page, "Migrate the guest").Run("n3")
	s.node, s.other = "n2", "n1"
	s.mustBeInSync()

	r.Must("n3", "ha remove vm:100")
	l.MustProgress(waitTimeout)
	r.PowerOff("n2")
	failOver := r.HowTo(page, "Fail over manually").Command("n2", "n1")
	r.Eventually("the guest fails over", waitTimeout, func() error {
		return r.asError("n3", strings.TrimPrefix(failOver, "sauh ")+" --node-is-off")
	})
	l.MustProgress(waitTimeout)
	l.MustBeIntact()
}
