package agent

import (
	"sauh.dev/sauh/internal/agent/launch"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/host/network"
)

func (m *Member) newLaunch(picture func() ha.Picture) *launch.Service {
	return launch.New(launch.Deps{
		Node: m.Name, Log: m.Log, Store: m.Store, Mirror: m.Mirror, Files: m.Guests, Tasks: m.Tasks,
		Processes: m.Processes, Storages: m.Storages, Images: m.Images, Provisioner: m.Provisioner, Disks: m.DiskOps,
		GuestNetworks: m.GuestNetworks, NextID: m.Inventory.NextID, Picture: picture, Neighbors: network.Neighbors,
		SSHPort: 22,
	})
}
