package etcd

import (
	"fmt"
	"path/filepath"
	"slices"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

// changeAddresses gives a stopped member two new addresses, and returns its new URLs.
func (c *testCluster) changeAddresses(t *testing.T, i int) []string {
	t.Helper()
	cfg := &c.configs[i]
	cfg.Addresses = []string{fmt.Sprintf("%s.%d", c.net, 50+i), fmt.Sprintf("%s.%d", c.net, 150+i)}
	cfg.TLS, cfg.HasRun = writeCerts(t, c.ca, filepath.Dir(cfg.DataDir), cfg.Name, cfg.Addresses), true
	return PeerURLs(cfg.Addresses, 0)
}

func TestOneRedirectReconnectsMembersAfterAllAddressesChange(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 2)
	c.start(t, 0, 1)
	for _, s := range c.servers {
		<-s.Ready()
	}
	testutil.Eventually(t, "both have published their names", func() bool { return names(t, c.servers[0]) == "n1, n2" })
	c.close(t)
	urls := [][]string{c.changeAddresses(t, 0), c.changeAddresses(t, 1)}
	c.start(t, 0, 1)
	noError(t, c.servers[0].Redirect("n2", urls[1]))
	for i, s := range c.servers {
		changeMembers(t, "update", func() error { return s.UpdateMember(t.Context(), s.MemberID(), urls[i]) })
	}
	testutil.Eventually(t, "n1 knows the new URLs", func() bool {
		members, err := c.servers[0].Members(t.Context())
		return err == nil && slices.EqualFunc(members, urls, func(m Member, u []string) bool {
			return sameURLs(m.PeerURLs, u)
		})
	})
}
