package archive

import "github.com/kvonce/kvonce/fsm"

// AllowGenerations makes the store use generations, sized by the state's quotas, if the state's
// feature level has them. Below that level, an earlier release must be able to open the archive.
func AllowGenerations(store Store, s *fsm.State) {
	if s.Level() >= fsm.GenerationsLevel {
		settings := s.Settings()
		store.UseGenerations(Size{Records: settings[fsm.InboxRecords], Bytes: settings[fsm.InboxBytes]})
	}
}
