package vma

const (
	// pageClusters covers 256 MiB of a disk with 512 bytes.
	pageClusters = 4096
	// maxPages limits the bitmaps of an archive to about 70 MiB. That suffices for 32 TiB of disks in any order, and
	// for any size in ascending order.
	maxPages = 128 << 10
)

// clusterSet records which clusters of a device have appeared. Proxmox VE writes them in ascending order, except for
// those that the guest overwrites during the backup. The set therefore keeps a bitmap only above the first gap.
type clusterSet struct {
	count int64
	// full is the number of leading pages that have all their clusters, and are no longer in pages.
	full  int64
	pages map[int64]*page
}

type page struct {
	bits  [pageClusters / 64]uint64
	count int
}

// add reports whether the cluster is new.
func (s *clusterSet) add(cluster int64) bool {
	index := cluster / pageClusters
	if index < s.full {
		return false
	}
	p := s.pages[index]
	if p == nil {
		p = &page{}
		s.pages[index] = p
	}
	word, bit := &p.bits[cluster%pageClusters/64], uint64(1)<<(cluster%64)
	if *word&bit != 0 {
		return false
	}
	*word |= bit
	p.count++
	s.count++
	for p = s.pages[s.full]; p != nil && p.count == pageClusters; p = s.pages[s.full] {
		delete(s.pages, s.full)
		s.full++
	}
	return true
}
