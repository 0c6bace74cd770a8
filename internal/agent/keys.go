package agent

import (
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

// Keys of the cluster CA among the configuration files, as Proxmox VE keeps its own.
const (
	caCertKey = model.ConfigPrefix + "priv/sauh-ca.pem"
	caKeyKey  = model.ConfigPrefix + "priv/sauh-ca.key"
)

const haResourcesKey = model.ConfigPrefix + "ha/resources.cfg"

const storageCfgKey = model.ConfigPrefix + "storage.cfg"

const fenceCfgKey = model.ConfigPrefix + "ha/fence.cfg"

const replicationCfgKey = model.ConfigPrefix + "replication.cfg"

func bookKeys() []string {
	var keys []string
	for _, path := range access.Files() {
		keys = append(keys, model.ConfigPrefix+path)
	}
	return keys
}

// The firewall's files.
const (
	firewallPrefix     = model.ConfigPrefix + "firewall/"
	clusterFirewallKey = firewallPrefix + "cluster.fw"
)

func guestFirewallKey(id model.VMID) string { return firewallPrefix + id.String() + ".fw" }
