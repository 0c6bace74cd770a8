//go:build lab

package labtest

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

// Guest 100 is HA-managed on shared storage, 101 is also replicated, and 102 is failed over by hand.
func TestWhatARecoveryLeftBehindIsAttachedAgain(t *testing.T) {
	r := open(t)
	r.ownStorage()
	ha, replicated := r.Guest(100).On("n1"), r.Guest(101).On("n1")
	r.Must("n1", "vm create 102 --memory 64")
	r.Must("n1", "vm disk move 101 virtio0 --delete --storage own --format raw")
	left := map[int]string{}
	content := func(id int) string {
		return r.Shell("n1", "head -c 4 $(sauh pvesm path "+left[id]+")")
	}
	for id := 100; id <= 102; id++ {
		left[id] = fmt.Sprintf("own:%d/vm-%[1]d-disk-%d.raw", id, id%2)
		r.Must("n1", fmt.Sprintf("vm set %d --set virtio5=own:0.01,format=raw", id))
		r.Must("n1", fmt.Sprintf("vm set %d --delete virtio5", id))
		r.Shell("n1", "printf mine | dd conv=notrunc,fsync status=none of=$(sauh pvesm path "+left[id]+")")
	}
	r.Must("n1", "replication add 101 --to n2")
	r.Must("n1", "replication run 101-0")
	ha.WithHA()
	replicated.WithHA()
	r.Must("n1", "ha rules add node-affinity pair --resources vm:100 --nodes n1,n2 --strict")
	r.Refused("n3", "replication remove 101-0", "HA could no longer recover vm:101")
	r.Refused("n3", "vm set 100 --set virtio6=own:0.01", "HA could no longer recover vm:100")

	r.PowerOff("n1")
	ha.MustBe("running", "n2", waitTimeout)
	replicated.MustBe("running", "n2", waitTimeout)
	r.Eventually("102 fails over", waitTimeout, func() error {
		return r.asError("n3", "vm failover 102 --to n2 --node-is-off")
	})
	r.Refused("n3", "vm reattach 100", "start node n1, which is offline")
	// the first free name on n2 is that of the volume on n1
	r.Must("n3", "vm set 101 --set virtio6=own:0.01,format=raw")
	r.Sauh("n3", "vm stop 102") // if the failover has started it
	r.Must("n3", "vm set 102 --set virtio6=own:0.01,format=raw")

	r.PowerOn("n1")
	r.AwaitHealthy()
	r.Eventually("101 has a replica on n1", waitTimeout, func() error {
		if j, err := r.job("101-0"); err != nil || j.Target != "n1" {
			return errors.Join(err, errors.New("the job has not reversed"))
		}
		return r.asError("n3", "replication run 101-0")
	})
	steps := r.HowTo("disks.md", "Reattach what a recovery left behind")
	if out := steps.Step("n3"); !strings.Contains(out, "first run `sauh vm migrate 100 --to n1 --online`") {
		t.Errorf("the list is\n%s", out)
	}
	steps.Run("n3")
	for id, migrate := range map[int]string{101: "vm migrate 101 --to n1 --online", 102: "vm migrate 102 --to n1"} {
		r.Refused("n3", fmt.Sprint("vm reattach ", id), "first run `sauh "+migrate+"`")
		r.Must("n3", migrate)
		r.Must("n3", fmt.Sprint("vm reattach ", id))
	}
	for id, volume := range left {
		conf := r.Must("n3", fmt.Sprint("vm config ", id)).out
		if !strings.Contains(conf, "unused0: "+volume) || strings.Count(conf, volume) != 1 ||
			!strings.HasPrefix(content(id), "mine") {
			t.Errorf("%s begins with %q, and its guest is\n%s", volume, content(id), conf)
		}
	}
	if out := r.Sauh("n3", "ha check").out; strings.Contains(out, "reattach") {
		t.Errorf("it is still reported:\n%s", out)
	}
}
