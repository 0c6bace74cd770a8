package integrity

import "math/rand/v2"

// layout chooses the requests, and remembers which clusters they used.
type layout struct {
	random     *rand.Rand
	run        uint64
	version    int64
	first, end int64          // the region, in clusters
	used       map[int64]bool // false for initial data that must stay untouched
	writable   []int64
	last       int64 // the cluster of the previous request
	// budget is the number of new clusters that the writers may allocate, and left is how many of those remain.
	budget, left int
}

func newLayout(c Config, run uint64) *layout {
	return &layout{
		random: rand.New(rand.NewPCG(c.Seed, 0)), run: run, used: map[int64]bool{},
		first: c.Offset / ClusterSize, end: (c.Offset + c.Size) / ClusterSize,
	}
}

// lowClusters is the size of the lower part of the region, which has no old data: 32 GiB of 200. A block job that scans
// the disk passes that part first, and then slows down on the metadata of the old data.
func (l *layout) lowClusters() int64 { return (l.end - l.first) * 32 / 200 }

// oldData returns the requests that write n clusters of initial data. Every second cluster is never changed again.
func (l *layout) oldData(n int) (writes []request) {
	start := l.first + l.lowClusters()
	for i := range int64(n) {
		cluster := start + (l.end-start)*i/int64(n)
		if l.used[cluster] = i%2 == 0; l.used[cluster] {
			l.writable, l.last = append(l.writable, cluster), cluster
		}
		writes = append(writes, l.request(verbWrite, cluster*clusterBlocks, clusterBlocks))
	}
	return writes
}

func (l *layout) request(v verb, block, count int64) request {
	l.version++
	return request{Verb: v, Block: block, Count: count, Run: l.run, Version: l.version}
}

// claim reports whether a cluster may be changed, and charges a new one to the budget.
func (l *layout) claim(cluster int64) bool {
	if _, known := l.used[cluster]; !known && l.left > 0 && cluster < l.end {
		l.left--
		l.used[cluster], l.writable = true, append(l.writable, cluster)
	}
	return l.used[cluster]
}

func (l *layout) oneIn(n int) bool { return l.random.IntN(n) == 0 }

// next returns a request. DESIGN.md lists the mix.
func (l *layout) next() request {
	if l.oneIn(32) {
		return request{Verb: verbFlush}
	}
	v := verbWrite
	if cluster, ok := l.newCluster(); ok {
		l.last = cluster
	} else {
		if !l.oneIn(3) {
			l.last = l.writable[l.random.IntN(len(l.writable))]
		}
		if l.oneIn(3) {
			v = []verb{verbPlainZeroes, verbWriteZeroes, verbUnmapZeroes, verbDiscard}[l.random.IntN(4)]
		}
	}
	start := l.random.Int64N(clusterBlocks)
	count := min(1+l.random.Int64N(4), clusterBlocks-start)
	switch {
	case l.oneIn(8), v != verbWrite && l.oneIn(2): // only a whole cluster can be freed
		start, count = 0, clusterBlocks
	case l.oneIn(16) && (l.used[l.last+1] || l.mayAllocate()) && l.claim(l.last+1):
		count = clusterBlocks - start + 1 + l.random.Int64N(clusterBlocks)
	}
	return l.request(v, l.last*clusterBlocks+start, count)
}

// mayAllocate decides at random whether to use a new cluster. The probability falls with the remaining budget, so that
// some is left for the end of a long operation.
func (l *layout) mayAllocate() bool {
	return l.left > 0 && l.random.IntN(l.budget) < l.left && l.random.IntN(l.budget) < l.left
}

func (l *layout) newCluster() (int64, bool) {
	if l.oneIn(2) || !l.mayAllocate() {
		return 0, false
	}
	span := l.lowClusters()
	if l.oneIn(8) {
		span = l.end - l.first
	}
	cluster := l.first + l.random.Int64N(span)
	return cluster, l.claim(cluster)
}
