package doctor

// WithoutGuests drops the facts that matter only on a node that runs guests. It is for a witness, a node that only
// votes. A witness's guard (its self-fencing daemon) must still respond, because the node counts as offline otherwise.
func (n Node) WithoutGuests() Node {
	n.QEMU, n.KSM, n.Containers, n.LVMUnfiltered = nil, nil, nil, false
	if n.Guard != nil && n.Guard.Responds {
		n.Guard = nil
	}
	return n
}
