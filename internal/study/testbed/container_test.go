package testbed

import (
	"fmt"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/study/result"
)

func TestClusterWithoutContainerSupportReportsWhatIsMissing(t *testing.T) {
	for want, change := range map[string]func(*Cluster){
		"<nil>":                        func(*Cluster) {},
		"node b cannot run containers": func(c *Cluster) { c.withoutLXC = "b" },
		"add the content type rootdir": func(c *Cluster) { c.volumes[0].allowsContainers = false },
		"add the content type vztmpl":  func(c *Cluster) { c.volumes[0].templateStorage = "" },
	} {
		c := &Cluster{volumes: []volume{{Name: "nas", allowsContainers: true, templateStorage: "local"}}}
		change(c)
		spec := result.Spec{Kind: result.Migration, Storage: "nas"}
		if err := c.Check(spec); err != nil {
			t.Errorf("%s: a VM is refused: %v", want, err)
		}
		spec.Container = true
		if got := fmt.Sprint(c.Check(spec)); !strings.Contains(got, want) {
			t.Errorf("got %s, want %q", got, want)
		}
	}
}

func TestSumKiBMatchesExactFieldNames(t *testing.T) {
	const text = "00400000-7ffd ---p 00000000 00:00 0 [rollup]\nRss: 900 kB\nPss:   12 kB\nPss_Anon: 8 kB\n" +
		"SwapPss: 1 kB\n"
	if got := sumKiB(text, "Pss", "SwapPss"); got != 13<<10 {
		t.Errorf("got %d bytes", got)
	}
}
