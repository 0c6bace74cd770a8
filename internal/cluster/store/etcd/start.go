package etcd

import (
	"context"
	"errors"
	"slices"
	"strings"

	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
)

// startEtcd starts the member. A joining member must list exactly the current members, and another node may have been
// added since it got its list; it then takes the list from its peers. Each further attempt takes one more such node.
func startEtcd(ctx context.Context, ec *embed.Config) (*embed.Etcd, error) {
	for attempt := 0; ; attempt++ {
		e, err := embed.StartEtcd(ec)
		outdated := err != nil && strings.Contains(err.Error(), "error validating peerURLs") // etcd has no sentinel for it
		if !outdated || attempt == maxLearners || ctx.Err() != nil {
			return e, err
		}
		if refreshErr := refreshInitialCluster(ec); refreshErr != nil {
			return nil, errors.Join(err, refreshErr)
		}
	}
}

// refreshInitialCluster replaces the list of initial members by the one that the listed peers have now.
func refreshInitialCluster(ec *embed.Config) error {
	listed, _, err := ec.PeerURLsMapAndToken("etcd")
	if err != nil {
		return err
	}
	own := listed[ec.Name].StringSlice()
	delete(listed, ec.Name)
	transport, err := rafthttp.NewRoundTripper(ec.PeerTLSInfo, changeTimeout)
	if err != nil {
		return err
	}
	cluster, err := etcdserver.GetClusterFromRemotePeers(nil, listed.URLs(), transport)
	if err != nil {
		return err
	}
	var members []Member
	for _, m := range cluster.Members() {
		members = append(members, memberOf(m))
	}
	if !slices.ContainsFunc(members, func(m Member) bool { return sameURLs(m.PeerURLs, own) }) {
		return errors.New("the cluster does not list this member")
	}
	ec.InitialCluster = initialCluster(InitialMembers(members, ec.Name, own), ec.Name, own)
	return nil
}
