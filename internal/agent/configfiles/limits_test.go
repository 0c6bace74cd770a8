package configfiles_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestAFileBeyondALimitIsRefusedAndAStoredOneStillWorks(t *testing.T) {
	n := agenttest.NewNode(t)
	numbered := func(format string, count int) string {
		var b strings.Builder
		for i := range count {
			fmt.Fprintf(&b, format, i)
		}
		return b.String()
	}
	for _, c := range []struct{ path, text, want string }{
		{conf100, numbered("[s%d]\nsnaptime: 1\n", 20_000), "limit of 128 KiB"},
		{conf100, numbered("k%d: 1\n", 1001), "limit of 1000"},
		{"datacenter.cfg", numbered("k%d: 1\n", 1001), "limit of 1000"},
		{"storage.cfg", numbered("dir: s%d\n\tpath "+t.TempDir()+"/%[1]d\n", 501), "limit of 500"},
		{"firewall/cluster.fw", numbered("[group g%d]\n", 5001), "limit of 5000"},
	} {
		if err := write(n, c.path, c.text); !errors.Is(err, model.ErrInvalid) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %.200v", c.path, err)
		}
	}
	n.Put(model.ConfigPrefix+conf100, "cores: 1\n"+numbered("k%d: 1\n", 1001))
	testutil.Must(t, n.Set("", "", "cores", "2"))
}
