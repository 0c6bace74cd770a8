package nicfilter

import (
	"path"
	"regexp"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/mirror"
	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
)

// ValidateCluster checks a new cluster.fw. It must keep the names that the rules of guests and nodes refer to.
func ValidateCluster(s mirror.Snapshot, next []byte) error {
	cluster, err := firewall.Parse(firewall.OfCluster, next)
	if err == nil {
		err = firewall.Check(cluster, nil)
	}
	if err != nil {
		return err
	}
	now, _ := clusterFirewall(s) // an unreadable file defines no names
	if needsLevel(next) && !clusterNeedsLevel(s) {
		if err := requireLevel(s, func(string) bool { return true }); err != nil {
			return err
		}
	}
	for kv := range s.All(model.ConfigPrefix) {
		kind := firewall.OfGuest
		if IsNodeKey(kv.Key) {
			if !isMemberKey(s, kv.Key) {
				continue // it is kept for a node that joins under that name again
			}
			kind = firewall.OfNode
		} else if _, ok := ParseKey(kv.Key); !ok {
			continue
		}
		if file, err := ParseFile(s, kv.Key, kind); err != nil || firewall.Check(now, file) != nil {
			continue
		} else if err := firewall.Check(cluster, file); err != nil {
			return model.Errorf(model.ErrBusy, "the change would break a reference in %s: %v",
				strings.TrimPrefix(kv.Key, model.ConfigPrefix), err)
		}
	}
	return nil
}

// IsNodeKey reports whether key is the firewall file of a node.
func IsNodeKey(key string) bool {
	return strings.HasSuffix(key, "/host.fw") && strings.HasPrefix(key, model.ConfigPrefix+"nodes/")
}

func isMemberKey(s mirror.Snapshot, key string) bool {
	_, ok := s.Get(model.NodePrefix + path.Base(path.Dir(key)))
	return ok
}

// ValidateGuest checks a guest's firewall file against the cluster's.
func ValidateGuest(s mirror.Snapshot, next []byte) error { return validate(s, firewall.OfGuest, next) }

// ValidateNode checks the node firewall file with the given key against the cluster's.
func ValidateNode(s mirror.Snapshot, key string, next []byte) error {
	if err := validate(s, firewall.OfNode, next); err != nil || len(next) == 0 {
		return err
	}
	return requireLevel(s, func(node string) bool { return state.NodeFirewallKey(node) == key })
}

func validate(s mirror.Snapshot, kind firewall.Kind, next []byte) error {
	file, err := firewall.Parse(kind, next)
	if err != nil || len(next) == 0 {
		return err
	}
	cluster, err := clusterFirewall(s)
	if err != nil {
		return err
	}
	return firewall.Check(cluster, file)
}

// nodeRulesLevel is the first feature level that filters nodes. An older agent ignores host.fw, and cannot read a
// cluster.fw with node rules, so it would stop updating the rules of its guests.
const nodeRulesLevel = 3

var rulesHeader = regexp.MustCompile(`(?im)^\s*\[\s*rules\s*\]`)

// needsLevel reports whether an older agent cannot read a cluster.fw. It rejects even an empty [RULES] section.
func needsLevel(text []byte) bool {
	f, err := firewall.Parse(firewall.OfCluster, text)
	return err == nil && (f.HasNodeRules() || rulesHeader.Match(text))
}

func clusterNeedsLevel(s mirror.Snapshot) bool {
	kv, _ := s.Get(state.ClusterFirewallKey)
	return needsLevel(kv.Value)
}

// CheckJoin refuses a node that could not apply the cluster's firewall.
func CheckJoin(s mirror.Snapshot, n model.Node) error {
	if n.Level >= nodeRulesLevel || !clusterNeedsLevel(s) {
		return nil
	}
	return model.Errorf(model.ErrInvalid, "the cluster has firewall rules for nodes, which the Sauh version on %s does "+
		"not support; upgrade it and join again", n.Name)
}

func requireLevel(s mirror.Snapshot, concerned func(node string) bool) error {
	nodes, _ := mirror.List[model.Node](s, model.NodePrefix)
	for _, n := range nodes {
		if concerned(n.Value.Name) && n.Value.Level < nodeRulesLevel {
			return model.Errorf(model.ErrBusy, "node %s has not reported a Sauh version that supports rules for nodes; "+
				"upgrade it, or wait until its agent has started", n.Value.Name)
		}
	}
	return nil
}
