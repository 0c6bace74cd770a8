package ceph

import (
	"context"
	"encoding/json"
	"maps"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/testutil"
)

// fakeCeph maps each Ceph command to its output.
type fakeCeph struct {
	api.Ceph
	output map[string]string
}

func (f fakeCeph) QueryCeph(_ context.Context, command ...string) (json.RawMessage, error) {
	return json.RawMessage(f.output[strings.Join(command, " ")]), nil
}

func TestNegativePoolSizesAreOmitted(t *testing.T) {
	for _, c := range []struct{ stats, want string }{
		{`{"stored":0,"max_avail":4096,"bytes_used":1}`, `{"bytes_used":1,"max_avail":4096,"stored":0}`},
		{`{"stored":-4096,"max_avail":18446744023905140736,"bytes_used":1}`, `{"bytes_used":1}`},
		{`null`, `{"bytes_used":0}`},
	} {
		h := New(fakeCeph{output: map[string]string{
			"osd pool ls detail":  `[{"pool_id":2,"pool_name":"rbd"}]`,
			"osd crush rule dump": `[]`,
			"df":                  `{"pools":[{"id":2,"stats":` + c.stats + `}]}`,
		}}, nil)
		sizes := testutil.Value(h.cephPools(t.Context(), nil))(t).([]rest.Object)[0]
		maps.DeleteFunc(sizes, func(key string, _ any) bool {
			return key != "stored" && key != "max_avail" && key != "bytes_used"
		})
		if got := string(testutil.Value(json.Marshal(sizes))(t)); got != c.want {
			t.Errorf("%s became %s, want %s", c.stats, got, c.want)
		}
	}
}
