package pveconf

// LockClone is the lock of a guest that is being cloned, and of its incomplete clone.
const LockClone = "clone"

// IsIncompleteClone distinguishes an incomplete clone from its source, which has the same lock in Proxmox VE but no
// snapstate.
func IsIncompleteClone(conf *Guest) bool {
	state, _ := conf.Get("snapstate")
	return conf.Lock() == LockClone && state == SnapshotPrepare
}
