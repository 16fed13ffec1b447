module load

go 1.27.0
