package nicfilter

import (
	"path"
	"strings"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
)

// ValidateCluster checks a new cluster.fw. It must keep the names that the rules of guests and nodes refer to.
func ValidateCluster(s storecache.Snapshot, next []byte) error {
	cluster, err := firewall.Parse(firewall.OfCluster, next)
	if err == nil {
		err = firewall.Check(cluster, nil)
	}
	if err != nil {
		return err
	}
	now, _ := clusterFirewall(s) // an unreadable file defines no names
	for kv := range s.All(model.ConfigPrefix) {
		kind := firewall.OfGuest
		if IsNodeKey(kv.Key) {
			if !isMemberKey(s, kv.Key) {
				continue // the file of a removed node is kept in case a node with that name joins again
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

func isMemberKey(s storecache.Snapshot, key string) bool {
	_, ok := s.Get(model.NodePrefix + path.Base(path.Dir(key)))
	return ok
}

// ValidateGuest checks a guest's firewall file against the cluster's.
func ValidateGuest(s storecache.Snapshot, next []byte) error {
	return validate(s, firewall.OfGuest, next)
}

// ValidateNode checks a node's firewall file against the cluster's.
func ValidateNode(s storecache.Snapshot, next []byte) error {
	return validate(s, firewall.OfNode, next)
}

func validate(s storecache.Snapshot, kind firewall.Kind, next []byte) error {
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
