package server_test

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/agent/cluster/state"
)

func TestStoragesOfOtherNodesAndDisabledOnesAreNotOfferedToANode(t *testing.T) {
	n := demotest.New(t)
	n.StorageFor("nas", "images\n")
	n.Storage("here", "\tnodes n3,n1\n")
	n.Storage("off", "\tdisable\n") // as Proxmox VE writes it
	n.Storage("there", "\tnodes n2\n")
	srv := serve(t, n)
	for path, want := range map[string][]string{
		// n2 and n3 do not answer
		"/cluster/resources?type=storage":  {"here", "here", "nas", "nas", "nas", "there"},
		"/nodes/n1/storage":                {"here enabled", "nas enabled", "off", "there"},
		"/nodes/n1/storage?enabled=1":      {"here enabled", "nas enabled", "there"},
		"/nodes/n1/storage?content=images": {"here enabled", "nas enabled"},
		"/nodes/n1/storage?content=images&format=1": {
			"here enabled raw of raw,qcow2", "nas enabled raw of raw,qcow2",
		},
		"/nodes/localhost/storage?storage=off&format=1": {"off"},
	} {
		var decoded struct {
			Data []struct {
				Storage string
				Enabled int
				Formats struct {
					Default   string
					Supported []string
				}
			}
		}
		if err := json.Unmarshal([]byte(doRequest(t, srv, "GET "+path).body), &decoded); err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, s := range decoded.Data {
			line := s.Storage
			if s.Enabled == 1 {
				line += " enabled"
			}
			if s.Formats.Default != "" {
				line += " " + s.Formats.Default + " of " + strings.Join(s.Formats.Supported, ",")
			}
			got = append(got, line)
		}
		slices.Sort(got)
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("%s (-want +got):\n%s", path, diff)
		}
	}
	if r := doRequest(t, srv, "GET /storage/off"); r.data["disable"] != 1.0 {
		t.Errorf("a disabled storage: %s", r.body)
	}
}

// Python libraries send a list as a repeated parameter.
func TestStorageListsAcceptRepeatedParameters(t *testing.T) {
	n := demotest.New(t)
	r := doRequest(t, serve(t, n),
		"POST /storage storage=s1&type=dir&nodes=n3&nodes=n2&content=images&content=iso&path=/x")
	if file := n.Get(state.StorageCfgKey); !strings.Contains(file, "\tcontent images,iso\n\tnodes n3,n2\n") {
		t.Errorf("%s:\n%s", r.body, file)
	}
}
