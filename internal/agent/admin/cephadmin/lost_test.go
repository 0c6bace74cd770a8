package cephadmin

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/core/model"
)

func TestALostNodeIsTakenOutOfCeph(t *testing.T) {
	const all = "osd purge 2 --yes-i-really-mean-it, osd purge 3 --yes-i-really-mean-it, osd crush remove n3, " +
		"auth rm mgr.n3, mon remove n3"
	for name, c := range map[string]struct {
		node, quorum, osd, pgs string
		force                  bool
		want                   string
		refused                error
	}{
		"lost":                    {"n3", `"n1"`, "down", "active+undersized", false, all, nil},
		"its monitor is running":  {"n3", `"n1","n3"`, "down", "active+clean", true, "", model.ErrBusy},
		"an OSD is running":       {"n3", `"n1"`, "up", "active+clean", true, "", model.ErrBusy},
		"it has the only replica": {"n3", `"n1"`, "down", "down", false, "", model.ErrBusy},
		"its disks are lost":      {"n3", `"n1"`, "down", "down", true, all, nil},
		"unknown node":            {"n4", `"n1"`, "down", "active+clean", false, "", model.ErrNotFound},
	} {
		run := func(_ context.Context, command ...string) ([]byte, error) {
			return map[string][]byte{
				"quorum_status": fmt.Appendf(nil, `{"quorum_names":[%s],"monmap":{"mons":[{"name":"n1",`+
					`"public_addr":"10.0.2.1:6789/0"},{"name":"n3","public_addr":"10.0.2.3:6789/0"}]}}`, c.quorum),
				"osd tree": fmt.Appendf(nil,
					`{"nodes":[{"id":-1,"type":"root","children":[-2,-3]},{"id":-2,"name":"n1","type":"host","children":[0]},{"id":0,"type":"osd","status":"up"},
					{"id":-3,"name":"n3","type":"host","children":[3,2]},{"id":2,"type":"osd","status":%q},{"id":3,"type":"osd","status":"down"}]}`,
					c.osd),
				"status": fmt.Appendf(nil, `{"pgmap":{"pgs_by_state":[{"state_name":%q,"count":16}],"num_pgs":16}}`,
					c.pgs),
			}[strings.Join(command, " ")], nil
		}
		mon, commands, err := planNodeRemoval(t.Context(), run, c.node, c.force)
		var got []string
		for _, command := range commands {
			got = append(got, strings.Join(command, " "))
		}
		if strings.Join(got, ", ") != c.want || !errors.Is(err, c.refused) || err == nil && mon.String() != "10.0.2.3" {
			t.Errorf("%s: monitor %v, %q, %v", name, mon, got, err)
		}
	}
}

func TestALostNodeIsFoundUnderItsHostName(t *testing.T) {
	run := func(_ context.Context, command ...string) ([]byte, error) {
		output, ok := map[string]string{
			"quorum_status":                     `{}`,
			"config-key get sauh/crush-host/n3": "rack2-srv7",
			"osd tree": `{"nodes":[{"id":-2,"name":"rack2-srv7","type":"host","children":[2]},{"id":2,"type":"osd"},
				{"id":-3,"name":"n2","type":"host","children":[1]},{"id":1,"type":"osd"}]}`,
		}[strings.Join(command, " ")]
		if !ok {
			return nil, &ceph.Refusal{Reason: "no such key"}
		}
		return []byte(output), nil
	}
	for node, want := range map[string]string{
		"n3": "[[osd purge 2 --yes-i-really-mean-it] [osd crush remove rack2-srv7] [config-key rm " +
			"sauh/crush-host/n3] [auth rm mgr.n3]]",
		"n2": "[[osd purge 1 --yes-i-really-mean-it] [osd crush remove n2] [auth rm mgr.n2]]",
	} {
		if _, got, err := planNodeRemoval(t.Context(), run, node, true); err != nil || fmt.Sprint(got) != want {
			t.Errorf("%s: %v, %v", node, got, err)
		}
	}
}
