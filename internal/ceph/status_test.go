package ceph

import (
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestParsedStatusIsNotReadyWithoutManager(t *testing.T) {
	const output = `{"health":{"status":"HEALTH_WARN","checks":{"OSD_DOWN":{"summary":{"message":"1 osds down"}},"OSD_NEARFULL":{"summary":{"message":"1 nearfull osd(s)"}}}},"quorum_names":["n1","n2"],
		"osdmap":{"num_osds":3,"num_up_osds":2},"pgmap":{"pgs_by_state":[{"state_name":"active+clean","count":10},{"state_name":"active+undersized","count":3},
		{"state_name":"active+recovery_unfound+degraded","count":1},{"state_name":"undersized+degraded+peered","count":2}],"num_pgs":16},"mgrmap":{"available":true}}`
	got, err := ParseStatus([]byte(output))
	want := Status{
		Health: "HEALTH_WARN", Reasons: []string{"1 nearfull osd(s)", "1 osds down"},
		FullWarnings: []string{"1 nearfull osd(s)"}, Quorum: []string{"n1", "n2"}, OSDs: 3, Up: 2, PGs: 16, Clean: 10,
		Readable: 13, Manager: true,
	}
	if diff := cmp.Diff(want, got); diff != "" || err != nil {
		t.Errorf("%v (-want +got):\n%s", err, diff)
	}
	whole := Status{Health: Healthy, OSDs: 3, Up: 3, PGs: 16, Clean: 16, Manager: true}
	if !whole.Ready() {
		t.Error("a healthy cluster is not ready")
	}
	for name, degrade := range map[string]func(*Status){
		"warning": func(s *Status) { s.Health = "HEALTH_WARN" }, "no manager": func(s *Status) { s.Manager = false },
		"an OSD down": func(s *Status) { s.Up-- }, "a replica missing": func(s *Status) { s.Clean-- },
		"empty": func(s *Status) { s.OSDs, s.Up = 0, 0 },
	} {
		s := whole
		if degrade(&s); s.Ready() {
			t.Errorf("ready with %s", name)
		}
	}
}
