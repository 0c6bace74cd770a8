package state

import "time"

// Retries spaces out the attempts of a loop at named jobs. It is not safe for concurrent use.
type Retries struct {
	// First is the pause after a job's first attempt. It doubles up to Max.
	First, Max time.Duration

	jobs map[string]retry
}

type retry struct {
	at    time.Time
	pause time.Duration
}

// Try calls attempt unless the job is paused. A job that is not done is paused again.
func (r *Retries) Try(name string, attempt func() (done bool)) {
	last := r.jobs[name]
	if time.Now().Before(last.at) {
		return
	}
	if attempt() {
		delete(r.jobs, name)
		return
	}
	if r.jobs == nil {
		r.jobs = map[string]retry{}
	}
	pause := min(max(2*last.pause, r.First), r.Max)
	r.jobs[name] = retry{time.Now().Add(pause), pause}
}
