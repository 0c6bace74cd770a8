package voting

// Redirect makes the directory dial a node at other addresses, until the node records change.
func (d *Directory) Redirect(node string, addresses []string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	nodes := make([]Address, len(d.nodes)) // Follow may still be saving the old list
	for i, n := range d.nodes {
		if n.Name == node {
			n.Addresses = addresses
		}
		nodes[i] = n
	}
	d.nodes = nodes
}
