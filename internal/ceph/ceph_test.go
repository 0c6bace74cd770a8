package ceph_test

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/ceph/cephtest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

var cluster = cephtest.Lazy{Nodes: 3}

func TestMain(m *testing.M) {
	code := m.Run()
	cluster.Stop()
	os.Exit(code)
}

func command(t *testing.T, r *cephtest.Runner, argv ...string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	if out, err := sys.Output(ctx, append(argv, "-c", r.Nodes[0].Conf())...); err != nil {
		t.Fatalf("%v %s", err, out)
	}
}

func TestClusterSurvivesLossAndReturnOfNode(t *testing.T) {
	begin := time.Now()
	r := cluster.Get(t)
	t.Logf("healthy after %s", time.Since(begin).Round(time.Millisecond))
	command(t, r, "rbd", "create", "--size", "8M", "rbd/one")

	lost := r.Nodes[2]
	for _, d := range r.Daemons(lost) {
		r.Stop(d)
	}
	begin = time.Now()
	command(t, r, "rbd", "bench", "--io-type", "write", "--io-size", "64K", "--io-total", "1M", "rbd/one")
	t.Logf("written to %s after the loss", time.Since(begin).Round(time.Millisecond))
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	if err := r.Await(ctx, func(s ceph.Status) bool {
		return s.Health != ceph.Healthy && s.Up == 2 && len(s.Quorum) == 2
	}); err != nil {
		t.Fatal(err)
	}
	for _, d := range r.Daemons(lost) {
		if err := r.Start(d); err != nil {
			t.Fatal(err)
		}
	}
	if err := r.Await(ctx, ceph.Status.Ready); err != nil {
		t.Fatal(err)
	}
}

func TestAskReturnsClusterStatus(t *testing.T) {
	r := cluster.Get(t)
	output, err := ceph.Ask(t.Context(), r.Nodes[1].Conf(), "status")
	if err != nil {
		t.Fatal(err)
	}
	if s, err := ceph.ParseStatus(output); err != nil || s.OSDs != 3 {
		t.Errorf("%v %v", s, err)
	}
}

func TestComputedPlacementMatchesCeph(t *testing.T) {
	conf := cluster.Get(t).Nodes[0].Conf()
	var pgs ceph.PGs
	// a manager that has just started has no list yet
	for until := time.Now().Add(time.Minute); ; time.Sleep(time.Second) {
		number, nerr := ceph.Ask(t.Context(), conf, "osd", "pool", "get", "rbd", "pg_num")
		output, err := ceph.Ask(t.Context(), conf, "pg", "ls-by-pool", "rbd")
		if err = errors.Join(nerr, err); err == nil {
			pgs, err = ceph.ParsePGs(number, output)
		}
		if err == nil {
			break
		}
		if !errors.Is(err, model.ErrUnavailable) || time.Now().After(until) {
			t.Fatal(err)
		}
	}
	for _, object := range []string{
		"a", "rbd_data.1", "rbd_header", "rbd_data.12", "rbd_data.85ac1f2ba9c6.0000000000000000",
		"rbd_data.85ac1f2ba9c6.00000000000000ff",
	} {
		output, err := ceph.Ask(t.Context(), conf, "osd", "map", "rbd", object)
		if err != nil {
			t.Fatal(err)
		}
		var want struct{ Acting []int }
		if err := json.Unmarshal(output, &want); err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(want.Acting, pgs.Of(object)); diff != "" {
			t.Errorf("%s (-want +got):\n%s", object, diff)
		}
	}
}

func TestMissingConfigurationErrorNamesRemedy(t *testing.T) {
	_, err := ceph.Ask(t.Context(), "/nowhere/ceph.conf", "status")
	if err == nil ||
		!strings.Contains(err.Error(), "no Ceph configuration in /nowhere/ceph.conf: create a Ceph cluster with "+
			"`sauh ceph setup`, or copy the configuration") {
		t.Errorf("got %v", err)
	}
}

func TestANodeIsNotCreatedTwice(t *testing.T) {
	r := cluster.Get(t)
	if err := r.Create(t.Context(), r.Nodes[0]); err == nil {
		t.Errorf("%s was created over itself", r.Nodes[0].Name)
	}
}
