package cephadmin

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
)

func TestALostNodeIsTakenOutOfCeph(t *testing.T) {
	const all = "osd purge 2 --yes-i-really-mean-it, osd purge 3 --yes-i-really-mean-it, osd crush remove n3, auth rm mgr.n3, mon remove n3"
	for name, c := range map[string]struct {
		node, quorum, osd, pgs string
		force                  bool
		want                   string
		refused                error
	}{
		"lost":                    {"n3", `"n1"`, "down", "active+undersized", false, all, nil},
		"its monitor runs":        {"n3", `"n1","n3"`, "down", "active+clean", true, "", model.ErrBusy},
		"an OSD runs":             {"n3", `"n1"`, "up", "active+clean", true, "", model.ErrBusy},
		"it has the only copy":    {"n3", `"n1"`, "down", "down", false, "", model.ErrBusy},
		"and its disks are burnt": {"n3", `"n1"`, "down", "down", true, all, nil},
		"not known":               {"n4", `"n1"`, "down", "active+clean", false, "", model.ErrNotFound},
	} {
		ask := func(_ context.Context, command ...string) ([]byte, error) {
			return map[string][]byte{
				"quorum_status": fmt.Appendf(nil, `{"quorum_names":[%s],"monmap":{"mons":[{"name":"n1","public_addr":"10.0.2.1:6789/0"},{"name":"n3","public_addr":"10.0.2.3:6789/0"}]}}`, c.quorum),
				"osd tree": fmt.Appendf(nil, `{"nodes":[{"id":-1,"type":"root","children":[-2,-3]},{"id":-2,"name":"n1","type":"host","children":[0]},{"id":0,"type":"osd","status":"up"},
					{"id":-3,"name":"n3","type":"host","children":[3,2]},{"id":2,"type":"osd","status":%q},{"id":3,"type":"osd","status":"down"}]}`, c.osd),
				"status": fmt.Appendf(nil, `{"pgmap":{"pgs_by_state":[{"state_name":%q,"count":16}],"num_pgs":16}}`, c.pgs),
			}[strings.Join(command, " ")], nil
		}
		mon, commands, err := forgetting(t.Context(), ask, c.node, c.force)
		var got []string
		for _, command := range commands {
			got = append(got, strings.Join(command, " "))
		}
		if strings.Join(got, ", ") != c.want || !errors.Is(err, c.refused) || err == nil && mon.String() != "10.0.2.3" {
			t.Errorf("%s: monitor %v, %q, %v", name, mon, got, err)
		}
	}
}
