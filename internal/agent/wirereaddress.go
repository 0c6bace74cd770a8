package agent

import (
	"errors"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/agent/readdress"
	"sauh.dev/sauh/internal/agent/state"
	"sauh.dev/sauh/internal/agent/storages"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/core/pveconf"
)

// errRestart makes [Run] start the agent again in the same process.
var errRestart = errors.New("restarting")

func (m *Member) newReaddress(a *Agent) *readdress.Service {
	return readdress.New(readdress.Deps{
		Node: m.Name, Paths: a.Opts.Paths, Log: m.Log, Store: m.Store, Mirror: m.Mirror, Online: m.Liveness.Online,
		Tasks: a.Tasks.ListTasks, Certify: m.certify, Redirect: m.redirect, CephClients: m.hasCephClients,
		Restart: func() { a.fail(errRestart) },
	})
}

func (m *Member) certify(addresses []string) error {
	if !slices.ContainsFunc(addresses, func(a string) bool { return m.Certs.Cert().VerifyHostname(a) != nil }) {
		return nil
	}
	return m.Renewer().Reissue(addresses)
}

func (m *Member) redirect(node string, addresses []string) error {
	m.Directory.Redirect(node, addresses)
	if server := m.Hybrid.Member(); server != nil {
		return server.Redirect(node, etcd.PeerURLs(addresses, etcd.DefaultPeerPort))
	}
	return nil
}

// hasCephClients errs on the safe side: any guest counts if the cluster has an RBD storage.
func (m *Member) hasCephClients(before time.Time) bool {
	all, err := mirror.Decode(m.Mirror.Snapshot(), state.StorageCfgKey, pveconf.ParseStorages)
	if err == nil && len(storages.OnRBD(all.Value)) == 0 {
		return false
	}
	for _, p := range m.Processes.List() {
		if p.Info().Started.Before(before) {
			return true
		}
	}
	return false
}
