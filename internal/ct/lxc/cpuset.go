package lxc

// CPUSet returns the CPUs on which the container can run, in ascending order.
func (p *Process) CPUSet() ([]int, error) {
	if list := readCgroup(p.payload(), "cpuset.cpus.effective"); list != "" {
		return parseCPUs(list), nil
	}
	pid, err := p.initPID() // the node has no cpuset controller
	if err != nil {
		return nil, err
	}
	return parseCPUs(statusField(pid, "Cpus_allowed_list")), nil
}
