package ceph

import (
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
)

const twoRacks = `{"nodes":[{"id":-1,"name":"default","type":"root","children":[-5,-4]},
	{"id":-4,"name":"r1","type":"rack","children":[-2]},{"id":-2,"name":"n1","type":"host","children":[1,0]},
	{"id":0,"name":"osd.0","type":"osd","status":"up","reweight":1},{"id":1,"name":"osd.1","type":"osd","status":"up","reweight":1},
	{"id":-5,"name":"r2","type":"rack","children":[-3]},{"id":-3,"name":"n2","type":"host","children":[2]},
	{"id":2,"name":"osd.2","type":"osd","status":"down","reweight":0},{"id":-6,"name":"n3","type":"host"}],"stray":[]}`

func TestTreeFindsAncestors(t *testing.T) {
	tree, err := ParseTree([]byte(twoRacks))
	if err != nil {
		t.Fatal(err)
	}
	if rack := tree.Ancestor(2, "rack"); rack == nil || rack.Name != "r2" || tree.Ancestor(2, "room") != nil {
		t.Errorf("osd.2 is in %v", rack)
	}
	if hosts, racks := tree.CountWithOSDs("host"), tree.CountWithOSDs("rack"); hosts != 2 || racks != 2 {
		t.Errorf("%d hosts and %d racks have OSDs", hosts, racks)
	}
}

func TestRacksCountOnlyIfInUseAndCoverEveryOSD(t *testing.T) {
	for what, c := range map[string]struct {
		change, by string
		want       int
	}{
		"one OSD is out":       {"", "", 1},
		"both racks take data": {`"reweight":0`, `"reweight":1`, 2},
		"n1 is in no rack":     {`"type":"rack"`, `"type":"room"`, 0},
		"another root has no racks": {
			`],"stray"`,
			`,{"id":-7,"name":"fast","type":"root","children":[-8]},{"id":-8,"name":"n4","type":"host","children":[3]},
			{"id":3,"name":"osd.3","type":"osd","status":"up","reweight":1}],"stray"`, 1,
		},
	} {
		tree, err := ParseTree([]byte(strings.Replace(twoRacks, c.change, c.by, 1)))
		if err != nil {
			t.Fatal(err)
		}
		if got := tree.Racks(); got != c.want {
			t.Errorf("%s: %d racks, want %d", what, got, c.want)
		}
	}
}

func TestSpreadCountsReplicas(t *testing.T) {
	tree, _ := ParseTree([]byte(twoRacks))
	pgs, err := ParsePGs([]byte(`{"pg_num":3}`),
		[]byte(
			`{"pg_stats":[{"pgid":"2.0","acting":[0,2]},{"pgid":"2.1","acting":[2,1]},{"pgid":"2.2","acting":[1,2]}]}`,
		))
	if err != nil {
		t.Fatal(err)
	}
	got := Spread([]string{"a", "b", "c", "d", "e", "f"}, pgs, tree)
	replicas, first := 0, 0
	for _, s := range got {
		replicas, first = replicas+s.Copies, first+s.First
	}
	if replicas != 12 || first != 6 {
		t.Errorf("%d replicas, %d primaries of 6 objects: %+v", replicas, first, got)
	}
	if diff := cmp.Diff(Share{OSD: 2, Host: "n2", Rack: "r2", Copies: 6, First: got[len(got)-1].First},
		got[len(got)-1]); diff != "" {
		t.Errorf("osd.2 (-want +got):\n%s", diff)
	}
	if _, err := ParsePGs([]byte(`{"pg_num":1}`), []byte(`{"pg_stats":[{"pgid":"2.7"}]}`)); err == nil {
		t.Error("a list with gaps is accepted")
	}
	if _, err := ParsePGs([]byte(`{"pg_num":16}`),
		[]byte(`{"pg_stats":[{"pgid":"2.0","acting":[0]}]}`)); !errors.Is(err, model.ErrUnavailable) {
		t.Errorf("the status of a just-started manager was trusted: %v", err)
	}
}
