package ceph

import (
	"encoding/json"
	"maps"
	"testing"
)

func TestNegativePoolSizesAreOmitted(t *testing.T) {
	type stats = map[string]json.Number
	for _, c := range []struct{ in, want stats }{
		{stats{"stored": "0", "max_avail": "4096"}, stats{"stored": "0", "max_avail": "4096"}},
		{stats{"stored": "-4096", "max_avail": "18446744023905140736", "objects": "1"}, stats{"objects": "1"}},
		{nil, nil},
	} {
		if got := withoutInvalidSizes(maps.Clone(c.in)); !maps.Equal(got, c.want) {
			t.Errorf("%v became %v, want %v", c.in, got, c.want)
		}
	}
}
