package pveconf

// LockSuspended is the lock of a hibernated guest.
const LockSuspended = "suspended"

// SavedMemory is a guest's memory state in a volume, and the machine that it requires.
type SavedMemory struct {
	Volume  string
	Machine string // QEMU's versioned type and the layout
	CPU     string // QEMU's -cpu
}

// SavedMemory returns the memory that a configuration or a snapshot names, or nil.
func (g *Guest) SavedMemory() *SavedMemory {
	var m SavedMemory
	m.Volume, _ = g.Get("vmstate")
	m.Machine, _ = g.Get("runningmachine")
	m.CPU, _ = g.Get("runningcpu")
	if m.Volume == "" {
		return nil
	}
	return &m
}

// SetSavedMemory records m in the configuration.
func (g *Guest) SetSavedMemory(m SavedMemory) error {
	err := g.Set("vmstate", m.Volume)
	if err == nil {
		err = g.Set("runningmachine", m.Machine)
	}
	if err == nil && m.CPU != "" {
		err = g.Set("runningcpu", m.CPU)
	}
	return err
}

// Suspended returns the memory that a hibernated guest resumes from, or nil if the guest is not hibernated.
func (g *Guest) Suspended() *SavedMemory {
	if g.Lock() != LockSuspended {
		return nil
	}
	return g.SavedMemory()
}
