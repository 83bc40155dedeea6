package stmt

// LiveStatisticsSQL selects the generation of the "statistics" projection that queries read.
const LiveStatisticsSQL = `(select p.generation from leat.projections p where p.name = 'statistics' and p.state = 'live')`
