package schedule_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/commands/internal/check"
	"leat/commands/internal/schedule"
	"leat/migrations/fuzztest"
)

// Whatever the daylight saving rules, each daily run happens exactly once per day of the year.
func TestRunsOfAYear(t *testing.T) {
	t.Parallel()
	for _, zone := range []string{"utc", "Europe/Berlin", "America/Santiago", "America/Havana", "Australia/Lord_Howe", "Antarctica/Troll", "Africa/Casablanca"} {
		for cron, daily := range map[string]int{"10,20 2 * * *": 2, "5, 25 0 * * *": 2, "10,45 1 * * *": 2, "30 23 * * *": 1, "@Daily": 1, "*/60 */24 * * *": 1} {
			timetable, err := schedule.Parse(cron, zone)
			require.NoError(t, err)
			for _, year := range []int{2028, 2040} {
				first := timetable.Next(time.Date(year, 1, 20, 12, 0, 0, 0, time.UTC))
				runs := timetable.Runs(first, 366*daily+1)
				require.Equal(t, first.AddDate(1, 0, 0).String(), runs[366*daily].String(), "%s in %s", cron, zone)
			}
		}
	}
}

func TestOtherDialectsAreRefused(t *testing.T) {
	t.Parallel()
	for cron, cause := range map[string]string{"0 12 * * ? *": "year", "0 12 ? * MON *": "year", "0 0 12 * * ? 2030": "year", "@reboot": "@daily"} {
		var f check.Faults
		schedule.Check(&f, cron, "")
		require.ErrorContains(t, f.Err(), cause)
	}
	_, err := schedule.Parse("0 12 * * ? *", "")
	require.NoError(t, err, "a stored schedule keeps running")
}

func TestAZoneAfterTheFieldsIsNamed(t *testing.T) {
	t.Parallel()
	refusal := func(cron string) error {
		var f check.Faults
		schedule.Check(&f, cron, "")
		return f.Err()
	}
	for _, cron := range []string{"5 2 * * *", "0 5 2 * * SAT", "0 12 * * ?", "@daily"} {
		for _, zone := range []string{"Europe/Lisbon", "america/new_york", "Europe/Lisboa", "UTC", "Japan", "CEST", "+01:00"} {
			require.ErrorContains(t, refusal(cron+" "+zone), `ends with the time zone "`+zone+`": move it to the setting zone`)
		}
	}
	for _, cron := range []string{"0 0 25 * * SAT", "0 3 * * * bin/backup", "0 3 * OCT"} {
		require.NotContains(t, refusal(cron).Error(), "zone", cron)
	}
	require.NoError(t, refusal("0 0 3 * * SAT"))
}

func FuzzCron(f *testing.F) {
	for _, seed := range []string{"15,45 2 * * *", "*/10 0 1-5 L JAN-MAR ?", "@weekly", "0 0 * * FRI#2"} {
		f.Add(seed)
	}
	f.Fuzz(fuzztest.Mutating(func(t *testing.T, cron string) {
		if timetable, err := schedule.Parse(cron, "Europe/Berlin"); err == nil {
			runs := timetable.Runs(time.Date(2026, 10, 25, 0, 59, 58, 0, time.UTC), 4)
			require.IsIncreasing(t, runs)
		}
	}))
}
