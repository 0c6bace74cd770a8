package sim

import (
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// record is a key of the store with its immutable value.
type record struct {
	key         string
	val         any
	create, mod int64
}

// cond and op are a transaction's comparison and write. mod 0 requires a missing key, and a nil val deletes.
type cond struct {
	key string
	mod int64
}

// anyRevision makes a comparison hold always. Mutations, the deliberate bugs that the simulator must detect, use it.
const anyRevision = -1

type op struct {
	key string
	val any
}

// change is one entry of the log.
type change struct {
	rev  int64
	by   *node // the requesting node
	recs []record
}

// store models the replicated store as a single log with a leader. Its members are the nodes' agents.
type store struct {
	s          *sim
	data       map[string]record
	rev        int64
	log        []change
	leader     *node // nil while there is none
	term       int
	electing   bool       // an election is in progress
	undecided  []*request // proposals of a leader that lost its majority; each may still be committed
	slow       time.Duration
	duplicates int // the number of proposals that will arrive twice
}

// The store's timings, from measurements of three embedded members.
const (
	minCommitTime   = 1500 * time.Microsecond
	maxCommitTime   = 4 * time.Millisecond
	minReadTime     = 400 * time.Microsecond
	maxReadTime     = 1200 * time.Microsecond
	minElectionTime = time.Second
	maxElectionTime = 2 * time.Second
	attemptTime     = 400 * time.Millisecond // how long a client waits for a response before it retries
	requestDeadline = time.Second            // how long it retries before it reports that there is no quorum
	// replaces requestDeadline while the disk is slow and the client's member knows a leader
	leaderDeadline = 5 * time.Second
)

// request is a transaction or, with read set, a linearizable read of one key.
type request struct {
	a         *agent
	read      string
	conds     []cond
	ops       []op
	done      func(reply)
	deadline  time.Duration
	sent      time.Duration // global time of the first attempt
	committed int64         // the revision, once committed
}

// reply is what a client gets. err is nil, model.ErrConflict or model.ErrNoQuorum; a missing key is a record with mod
// 0.
type reply struct {
	rev int64
	rec record
	err error
}

// memberRuns reports whether n's store member is running.
func (n *node) memberRuns() bool { return n.agentProc.runs() }

// connected reports whether n's member is running and connected to leader in both directions.
func (st *store) connected(leader, n *node) bool {
	return n.memberRuns() && (leader == n || st.s.linked(leader, n) && st.s.linked(n, leader))
}

// hasMajority reports whether leader reaches a majority of the members.
func (st *store) hasMajority(leader *node) bool {
	if !leader.memberRuns() {
		return false
	}
	count := 0
	for _, n := range st.s.nodes {
		if st.connected(leader, n) {
			count++
		}
	}
	return count > len(st.s.nodes)/2
}

// topologyChanged must be called after a process or link has changed state.
func (st *store) topologyChanged() {
	st.s.updateContacts()
	defer st.s.notifyQuorumChanges()
	if st.leader != nil && st.hasMajority(st.leader) {
		st.catchUp()
		return
	}
	if st.leader != nil {
		st.s.trace(st.leader, "store: the leader has no quorum")
		st.leader = nil
		st.term++
	}
	st.elect()
}

// elect chooses a leader after a delay, if any node has a majority.
func (st *store) elect() {
	if st.electing {
		return
	}
	st.electing = true
	st.s.after(st.s.rng.between(minElectionTime, maxElectionTime), nil, func() {
		st.electing = false
		first := st.s.rng.n(len(st.s.nodes))
		for i := range st.s.nodes {
			n := st.s.nodes[(first+i)%len(st.s.nodes)]
			if !st.hasMajority(n) {
				continue
			}
			st.leader = n
			st.term++
			st.s.trace(n, "store: elected leader for term %d", st.term)
			st.resolveUndecided()
			st.catchUp()
			st.s.notifyQuorumChanges()
			return
		}
	})
}

// resolveUndecided commits or drops the proposals that an earlier leader may have replicated.
func (st *store) resolveUndecided() {
	undecided := st.undecided
	st.undecided = nil
	for _, r := range undecided {
		if r.committed == 0 && st.s.rng.chance(50) {
			st.s.trace(r.a.node, "store: a delayed proposal was resolved")
			st.apply(r)
		}
	}
}

// catchUp delivers the missed entries to members that are reachable again.
func (st *store) catchUp() {
	for _, n := range st.s.nodes {
		if n.lagging && st.leader != nil && st.connected(st.leader, n) {
			n.lagging = false
			at := st.s.now + st.s.rng.between(20*time.Millisecond, 200*time.Millisecond)
			n.deliverAt = at
			for range st.log[n.applied:] {
				st.s.at(at, &n.agentProc, n.deliver)
			}
		}
	}
}

// quorate reports whether n's member is connected to a leader.
func (st *store) quorate(n *node) bool {
	return st.leader != nil && st.connected(st.leader, n)
}

// validate refuses what the real store refuses: a key that is compared twice, written twice, or written without being
// compared.
func validate(conds []cond, ops []op) error {
	for i, c := range conds {
		if slices.ContainsFunc(conds[:i], func(o cond) bool { return o.key == c.key }) {
			return model.Invalidf("txn", "key %q is compared twice", c.key)
		}
	}
	for i, w := range ops {
		if !slices.ContainsFunc(conds, func(c cond) bool { return c.key == w.key }) {
			return model.Invalidf("txn", "key %q is written without being compared", w.key)
		}
		if slices.ContainsFunc(ops[:i], func(o op) bool { return o.key == w.key }) {
			return model.Invalidf("txn", "key %q is written twice", w.key)
		}
	}
	return nil
}

// submit sends a request to the leader and delivers its response, with retries until the deadline.
func (st *store) submit(r *request) {
	s, n := st.s, r.a.node
	if r.deadline == 0 {
		r.deadline, r.sent = s.now+requestDeadline, s.now
	}
	if s.now >= r.deadline && st.slow > 0 && st.quorate(n) && s.mutation != mutLateAnswerDropped {
		r.deadline = min(s.now+attemptTime, r.sent+leaderDeadline)
	}
	if s.now >= r.deadline {
		r.done(reply{err: model.ErrNoQuorum})
		return
	}
	l := st.leader
	if l == nil || !s.linked(n, l) || s.lost(n, l) {
		st.retry(r, 200*time.Millisecond)
		return
	}
	term := st.term
	d := s.delay(n, l)
	if r.read != "" {
		d += s.rng.between(minReadTime, maxReadTime) + st.slow // the leader responds from the loop that syncs its log
	} else {
		d += s.rng.between(minCommitTime, maxCommitTime) + st.slow
	}
	s.after(d, nil, func() { st.arrive(r, term) })
}

func (st *store) retry(r *request, in time.Duration) {
	st.s.at(max(st.s.now, min(st.s.now+in, r.deadline)), &r.a.node.agentProc, func() { st.submit(r) })
}

// arrive decides a request at the leader.
func (st *store) arrive(r *request, term int) {
	s, n := st.s, r.a.node
	if st.leader == nil || st.term != term || !st.hasMajority(st.leader) {
		if r.read == "" && r.committed == 0 {
			st.undecided = append(st.undecided, r)
		}
		st.retry(r, attemptTime)
		return
	}
	var rep reply
	switch {
	case r.read != "":
		rep = reply{rev: st.rev, rec: st.data[r.read]}
	case r.committed != 0:
		rep = reply{rev: r.committed}
	case st.apply(r):
		rep = reply{rev: r.committed}
		if n.atCommit != nil && r.ops[0].key == model.LivePrefix+n.name {
			do := n.atCommit
			n.atCommit = nil
			s.after(0, nil, do)
		}
		if st.duplicates > 0 {
			st.duplicates--
			duplicate := *r
			s.after(s.rng.between(0, 5*time.Second), nil, func() { st.apply(&duplicate) })
		}
	default:
		rep = reply{err: model.ErrConflict}
	}
	if !s.linked(st.leader, n) || s.lost(st.leader, n) || n.loseAnswers > 0 {
		if n.loseAnswers > 0 {
			n.loseAnswers--
			s.count(faultLostAnswer)
			s.trace(n, "store: response lost")
			// The connection broke, so the client learns only that the outcome is unknown.
			s.at(s.now+attemptTime, &n.agentProc, func() { r.done(reply{err: model.ErrNoQuorum}) })
			return
		}
		st.retry(r, attemptTime)
		return
	}
	if s.mutation == mutLateAnswerDropped && (s.now > r.deadline || r.read == "" && st.slow > attemptTime) {
		st.retry(r, 0)
		return
	}
	s.after(s.delay(st.leader, n), &n.agentProc, func() { r.done(rep) })
}

// apply commits the transaction, or returns false if a comparison fails.
func (st *store) apply(r *request) bool {
	for _, c := range r.conds {
		if c.mod != anyRevision && st.data[c.key].mod != c.mod {
			return false
		}
	}
	st.rev++
	r.committed = st.rev
	ch := change{rev: st.rev, by: r.a.node, recs: make([]record, len(r.ops))}
	for i, o := range r.ops {
		old := st.data[o.key]
		rec := record{key: o.key, val: o.val, create: st.rev, mod: st.rev}
		if old.mod != 0 {
			rec.create = old.create
		}
		ch.recs[i] = rec
		if o.val == nil {
			delete(st.data, o.key)
		} else {
			st.data[o.key] = rec
		}
		st.s.check.onCommit(r, old, rec)
	}
	st.log = append(st.log, ch)
	st.replicate()
	return true
}

// replicate sends the newest entry to every member that is not behind.
func (st *store) replicate() {
	s := st.s
	for _, n := range s.nodes {
		if n.lagging {
			continue
		}
		if st.leader == nil || !st.connected(st.leader, n) {
			n.lagging = true
			continue
		}
		at := max(n.deliverAt, s.now+s.delay(st.leader, n)+n.slowApply)
		n.deliverAt = at
		s.at(at, &n.agentProc, n.deliver)
	}
}

// deliverNext applies the next log entry to n's cache.
func (n *node) deliverNext() {
	st := n.s.store
	if n.applied >= len(st.log) {
		return
	}
	ch := &st.log[n.applied]
	n.applied++
	for _, rec := range ch.recs {
		if rec.val == nil {
			delete(n.cache, rec.key)
		} else {
			n.cache[rec.key] = rec
		}
	}
	if n.agent != nil {
		n.agent.observe(ch)
	}
}

// seed writes initial state, before any node runs.
func (st *store) seed(key string, val any) {
	st.rev++
	rec := record{key: key, val: val, create: st.rev, mod: st.rev}
	st.data[key] = rec
	st.log = append(st.log, change{rev: st.rev, recs: []record{rec}})
	for _, n := range st.s.nodes {
		n.cache[key] = rec
		n.applied = len(st.log)
	}
}
