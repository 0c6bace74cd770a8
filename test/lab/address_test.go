//go:build lab

package labtest

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/testutil"
)

// addressClient is a client of the cluster address, the floating IP address of the API. It has one login and one pinned
// certificate.
type addressClient struct {
	r      *testLab
	client *client.Client
}

// hasAddress reports whether the cluster address is configured in the node's kernel.
func (r *testLab) hasAddress(node string) bool {
	routes, _ := os.ReadFile(fmt.Sprintf("/proc/%d/net/fib_trie", r.initOf(node)))
	return strings.Contains(string(routes), "-- "+lab.FloatingAddress+"\n")
}

// useAddress logs in at the cluster address. The test fails if two nodes ever hold that address at once.
func (r *testLab) useAddress() addressClient {
	r.t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
			holders := slices.DeleteFunc(slices.Clone(r.names), func(n string) bool { return !r.hasAddress(n) })
			// the first node held the address both before and after the second was seen with it
			if len(holders) > 1 && r.hasAddress(holders[0]) {
				r.t.Errorf("%s: %v have the cluster address", clock(), holders)
				return
			}
		}
	})
	r.t.Cleanup(func() { cancel(); wg.Wait() })
	testutil.Must(r.t, r.API("n1").AddUser(r.ctx(waitTimeout), "joe@pve", "long password", nil))
	r.Must("n1", "acl add / joe@pve PVEAuditor")
	roots, pinned := x509.NewCertPool(), testutil.Value(r.API("n1").ClusterAddress(r.ctx(waitTimeout)))(r.t).Fingerprint
	roots.AppendCertsFromPEM(testutil.Value(os.ReadFile(filepath.Join(r.StateDir("n1"), "certs/ca.pem")))(r.t))
	o := client.Options{URL: "https://" + net.JoinHostPort(lab.FloatingAddress, "8006"), Transport: &http.Transport{
		DialContext: r.dial, DisableKeepAlives: true, TLSClientConfig: &tls.Config{RootCAs: roots},
	}}
	r.Eventually("a login at the cluster address", waitTimeout, func() (err error) {
		o.Header, _, err = client.New(o).Login(r.ctx(attemptTimeout), "joe@pve", "long password", "")
		return err
	})
	o.Transport.(*http.Transport).TLSClientConfig.VerifyConnection = func(s tls.ConnectionState) error {
		if shown := fingerprintOf(s.PeerCertificates[0]); shown != pinned {
			r.t.Errorf("the certificate has changed to %s", shown)
		}
		return nil
	}
	return addressClient{r, client.New(o)}
}

func fingerprintOf(cert *x509.Certificate) string {
	return strings.ReplaceAll(fmt.Sprintf("% X", sha256.Sum256(cert.Raw)), " ", ":")
}

// holder returns the node that answers at the cluster address within the timeout.
func (f addressClient) holder(timeout time.Duration) (string, error) {
	st, err := f.client.ClusterStatus(f.r.ctx(timeout))
	return st.Local, err
}

// movesFrom waits until a node other than the given one answers, and returns it.
func (f addressClient) movesFrom(node, event string) (holder string) {
	f.r.t.Helper()
	f.r.Eventually("the address responds after "+event, waitTimeout, func() (err error) {
		if holder, err = f.holder(time.Second); err == nil && holder == node {
			err = errors.New(node + " still responds")
		}
		return err
	})
	return holder
}

func TestTheClusterAddressMovesAndHasOneHolder(t *testing.T) {
	r := open(t)
	r.Refused("n1", "cluster address set 10.10.2.250/24", "outside", "10.10.1.0/24")
	r.Refused("n1", "cluster address set "+lab.MgmtAddress(2), "belongs to node n2")
	r.Refused("n1", "cluster address set "+lab.SupervisorAddress, "in use by the machine")
	r.Refused("n1", "cluster address remove", "has no address")
	network := r.Must("n1", "api get /nodes/n1/network").out
	set := r.HowTo("cluster-address.md", "Set the address")
	set.Step("n1", "192.168.1.10", lab.FloatingAddress)
	if out := set.Step("n2"); !strings.Contains(out, "https://cloud.example.com:8006/") {
		t.Errorf("the address is shown as\n%s", out)
	}
	f := r.useAddress()
	holder := f.movesFrom("", "it was set")
	r.Refused("n2", "node address n2 --mgmt "+lab.FloatingAddress, "is the cluster address")
	if now := r.Must("n1", "api get /nodes/"+holder+"/network").out; strings.Contains(now+network,
		lab.FloatingAddress) {
		t.Errorf("the address is listed as %s's own:\n%s", holder, now)
	}
	heal := func(string) { testutil.Must(t, r.Heal(r.ctx(waitTimeout))) }
	partition := func(network lab.Network) func(string) {
		return func(node string) {
			others := slices.DeleteFunc(nodes(), func(n string) bool { return n == node })
			testutil.Must(t,
				r.Partition(r.ctx(waitTimeout), lab.Partition{Groups: [][]string{{node}, others}, Network: network}))
		}
	}
	for _, fault := range []struct {
		name       string
		begin, end func(node string)
	}{
		{"a drain", func(n string) { r.Must(n, "node drain "+n) }, func(n string) {
			r.Must(n, "ha maintenance off "+n)
		}},
		{"a power loss", func(n string) { r.PowerOff(n) }, func(n string) { r.PowerOn(n) }},
		{
			"a hang", func(n string) { r.Signal(n, agentUnit, syscall.SIGSTOP) },
			func(n string) { r.Signal(n, agentUnit, syscall.SIGCONT) },
		},
		{"an isolation", partition(lab.AllNetworks), heal}, // clients still reach the node
		{"a management partition", partition(lab.Mgmt), heal},
		{"a lost link", func(n string) { r.UnplugNetwork(n, lab.Mgmt) }, func(n string) { r.Plug(n) }},
		{"an agent restart", func(n string) { r.Signal(n, agentUnit, syscall.SIGTERM) }, func(string) {}},
	} {
		fault.begin(holder)
		next := f.movesFrom(holder, fault.name)
		fault.end(holder)
		r.AwaitHealthy()
		r.Eventually("all nodes can hold the address", waitTimeout, func() error {
			st, err := r.API(next).ClusterAddress(r.ctx(attemptTimeout))
			if len(st.Problems) > 0 {
				return fmt.Errorf("%v", st.Problems)
			}
			return err
		})
		holder = f.movesFrom("", "the end of "+fault.name)
	}
	r.HowTo("cluster-address.md", "Remove the address").Step("n1")
	r.Eventually("no node has the address", waitTimeout, func() error {
		if slices.ContainsFunc(nodes(), r.hasAddress) {
			return errors.New("a node still has it")
		}
		return nil
	})
}
