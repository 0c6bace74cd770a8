package etcd

import "log/slog"

// logLeaders logs each new leader until the member stops, so that the journal shows when there were elections.
func (s *Server) logLeaders(logger *slog.Logger) {
	server := s.etcd.Server
	for {
		changed := s.leaderChanged()
		if leader := server.Cluster().Member(server.Leader()); leader != nil {
			logger.Info("the store has a new leader", "leader", leader.Name)
		}
		select {
		case <-s.ctx.Done():
			return
		case <-changed:
		}
	}
}
