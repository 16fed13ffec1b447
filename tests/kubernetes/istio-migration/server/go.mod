module server

go 1.27.0
